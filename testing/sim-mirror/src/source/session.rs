//! The fetch session of a connection: requests and responses name only the partitions that have changed.

use std::collections::BTreeMap;

use tidelog_messages::kafka::{
    ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use tidelog_wire::ids::ChannelUuid;

use super::Listener;
use crate::locked;

const ID: i32 = 7;

/// The partitions of a session by topic, each with its last answer.
type Partitions = BTreeMap<(String, ChannelUuid), BTreeMap<i32, (FetchPartition, Option<PartitionData>)>>;

#[derive(Debug, Default)]
pub(super) struct Session {
    next_epoch: i32,
    partitions: Partitions,
}

impl Listener {
    /// An unreliable source evicts some sessions, and refuses to open others.
    pub(super) async fn fetch_in_session(&self, version: i16, mut request: FetchRequest) -> FetchResponse {
        let (known, is_full) = (locked(&self.session).take(), self.cluster.behaviour().fails(30));
        let failed = |error_code| FetchResponse { error_code, ..FetchResponse::default() };
        let mut session =
            match (request.session_epoch, known.filter(|_| request.session_id == ID && !is_full)) {
                (0, _) if !is_full => Session::default(),
                (..=0, _) => return self.fetch(version, request).await,
                (epoch, Some(session)) if epoch == session.next_epoch => session,
                (_, Some(_)) => return failed(ErrorCode::INVALID_FETCH_SESSION_EPOCH),
                (_, None) => return failed(ErrorCode::FETCH_SESSION_ID_NOT_FOUND),
            };
        session.complete(&mut request);
        let mut response = self.fetch(version, request).await;
        session.shorten(&mut response);
        *locked(&self.session) = Some(session);
        FetchResponse { session_id: ID, ..response }
    }
}

impl Session {
    /// Takes the changes of a request, and lets it name all partitions.
    fn complete(&mut self, request: &mut FetchRequest) {
        self.next_epoch += 1;
        for topic in request.topics.drain(..) {
            let known = self.partitions.entry((topic.topic, topic.topic_id)).or_default();
            for asked in topic.partitions {
                let (kept, _) = known.entry(asked.partition).or_default();
                *kept = asked;
            }
        }
        for topic in request.forgotten_topics_data.drain(..) {
            let known = self.partitions.entry((topic.topic, topic.topic_id)).or_default();
            known.retain(|partition, _| !topic.partitions.contains(partition));
        }
        for ((topic, topic_id), known) in &self.partitions {
            let partitions = known.values().map(|(asked, _)| asked.clone()).collect();
            request.topics.push(FetchTopic { topic: topic.clone(), topic_id: *topic_id, partitions });
        }
    }

    /// Leaves out the partitions without news.
    fn shorten(&mut self, response: &mut FetchResponse) {
        for (topic, known) in response.responses.iter_mut().zip(self.partitions.values_mut()) {
            topic.partitions.retain(|data| {
                let (_, last) = known.entry(data.partition_index).or_default();
                let PartitionData {
                    partition_index,
                    log_start_offset,
                    last_stable_offset,
                    high_watermark,
                    ..
                } = *data;
                let idle = PartitionData {
                    partition_index,
                    log_start_offset,
                    last_stable_offset,
                    high_watermark,
                    ..Default::default()
                };
                last.replace(idle).as_ref() != Some(data)
            });
        }
        response.responses.retain(|topic| !topic.partitions.is_empty());
    }
}
