//! A member of a share group that knows only the codec of the protocol.

use tidelog_messages::kafka::*;
use tidelog_wire::ids::ChannelUuid;

use super::{Client, ask};
use crate::cluster::eventually_async;

pub(crate) const GROUP: &str = "workers";

/// The first and the last offset, and the types of an acknowledgement.
pub(crate) type Range<'a> = (i64, i64, &'a [i8]);

/// A member of [`GROUP`] that works on partition 0 of one topic.
pub(crate) struct Member {
    pub(crate) client: Client,
    pub(crate) id: &'static str,
    pub(crate) topic: ChannelUuid,
}

impl Member {
    /// Joins the group. Repeats that while the coordinator is not ready.
    pub(crate) async fn join(&mut self, group: &str, topic: &str) -> ShareGroupHeartbeatResponse {
        let request = ShareGroupHeartbeatRequest {
            group_id: group.to_owned(),
            member_id: self.id.to_owned(),
            subscribed_topic_names: Some(vec![topic.to_owned()]),
            ..Default::default()
        };
        eventually_async("a coordinator", async || {
            let answer = ask!(self.client, 1, ShareGroupHeartbeat, request.clone());
            let passing = [ErrorCode::NOT_COORDINATOR, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS];
            if passing.contains(&answer.error_code) { Err(answer.error_code) } else { Ok(answer) }
        })
        .await
    }

    fn topics(&self, ranges: &[Range<'_>]) -> Vec<ShareTopic> {
        let batches = ranges.iter().map(|&(first_offset, last_offset, types)| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.to_vec(),
        });
        let partition = SharePartition { partition_index: 0, acknowledgement_batches: batches.collect() };
        vec![ShareTopic { topic_id: self.topic, partitions: vec![partition] }]
    }

    /// A fetch that also acknowledges `ranges`.
    pub(crate) fn request(
        &self,
        epoch: i32,
        max_records: i32,
        max_wait_ms: i32,
        ranges: &[Range<'_>],
    ) -> ShareFetchRequest {
        ShareFetchRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.id.to_owned()),
            share_session_epoch: epoch,
            max_wait_ms,
            max_records,
            topics: self.topics(ranges),
            ..Default::default()
        }
    }

    pub(crate) async fn fetch(
        &mut self,
        epoch: i32,
        max_records: i32,
        max_wait_ms: i32,
        ranges: &[Range<'_>],
    ) -> ShareFetchResponse {
        let request = self.request(epoch, max_records, max_wait_ms, ranges);
        ask!(self.client, 2, ShareFetch, request)
    }

    /// Returns the error of the request, or else that of the partition.
    pub(crate) async fn acknowledge(&mut self, epoch: i32, ranges: &[Range<'_>]) -> ErrorCode {
        let request = ShareAcknowledgeRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.id.to_owned()),
            share_session_epoch: epoch,
            topics: self.topics(ranges),
            ..Default::default()
        };
        let answer = ask!(self.client, 2, ShareAcknowledge, request);
        answer.responses.first().map_or(answer.error_code, |topic| topic.partitions[0].error_code)
    }
}
