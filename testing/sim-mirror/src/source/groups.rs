//! The requests of a mirror about consumer groups and share groups.

use tidelog_messages::kafka::{self, ErrorCode};

use super::Listener;

impl Listener {
    /// Fills the fields of all versions.
    pub(super) fn coordinators(
        &self,
        request: kafka::FindCoordinatorRequest,
    ) -> kafka::FindCoordinatorResponse {
        let find = |key: String| {
            let found = self.broker.consumer_groups().coordinator_of(&key);
            let node_id = found.ok().and_then(|node| i32::try_from(node.get()).ok()).unwrap_or(-1);
            let (host, error_code) = (self.cluster.name.to_owned(), found.err().unwrap_or(ErrorCode::NONE));
            kafka::Coordinator { key, node_id, host, port: node_id + 1, error_code, error_message: None }
        };
        let kafka::Coordinator { node_id, host, port, error_code, .. } = find(request.key);
        let coordinators = request.coordinator_keys.into_iter().map(find).collect();
        kafka::FindCoordinatorResponse { error_code, node_id, host, port, coordinators, ..Default::default() }
    }

    pub(super) fn list_groups(&self) -> kafka::ListGroupsResponse {
        let shared = self.broker.queues().coordinated().map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        match self.broker.consumer_groups().list().and_then(|groups| Ok([groups, shared?].concat())) {
            Ok(groups) => kafka::ListGroupsResponse { groups, ..Default::default() },
            Err(error_code) => kafka::ListGroupsResponse { error_code, ..Default::default() },
        }
    }

    pub(super) async fn describe_groups(
        &self,
        request: kafka::DescribeGroupsRequest,
    ) -> kafka::DescribeGroupsResponse {
        let mut groups = Vec::new();
        for group_id in request.groups {
            let found = self.broker.consumer_groups().describe(&group_id).await;
            let found = found.and_then(|found| found.ok_or(ErrorCode::GROUP_ID_NOT_FOUND));
            let found =
                found.unwrap_or_else(|error_code| kafka::DescribedGroup { error_code, ..Default::default() });
            groups.push(kafka::DescribedGroup { group_id, ..found });
        }
        kafka::DescribeGroupsResponse { groups, ..Default::default() }
    }

    /// Fills the fields of all versions.
    pub(super) async fn offsets(&self, request: kafka::OffsetFetchRequest) -> kafka::OffsetFetchResponse {
        let kafka::OffsetFetchRequest { group_id, topics, groups: mut asked, require_stable } = request;
        if asked.is_empty() {
            asked.push(kafka::OffsetFetchRequestGroup { group_id, topics, ..Default::default() });
        }
        let mut groups = Vec::new();
        for group in asked {
            match require_stable {
                true => groups.extend(self.broker.consumer_groups().fetch_stable_offsets(vec![group]).await),
                false => groups.push(self.broker.consumer_groups().fetch_offsets(group).await),
            }
        }
        let kafka::OffsetFetchResponseGroup { topics, error_code, .. } =
            groups.first().cloned().unwrap_or_default();
        kafka::OffsetFetchResponse { topics, error_code, groups, ..Default::default() }
    }

    /// `None` unless the start of each queue is known.
    pub(super) async fn queue_starts(
        &self,
        request: kafka::DescribeShareGroupOffsetsRequest,
    ) -> Option<kafka::DescribeShareGroupOffsetsResponse> {
        let mut groups = Vec::new();
        for kafka::ShareOffsetsGroup { group_id, .. } in request.groups {
            let info = Box::pin(self.broker.queues().describe(&group_id))
                .await
                .ok()?
                .filter(|info| info.unknown.is_empty())?;
            let topics = self.broker.cluster().metadata(Some(&info.channels)).ok()?.channels.into_iter().map(
                |channel| {
                    let queues =
                        info.queues.iter().filter(|queue| queue.log.generation == channel.generation);
                    let partitions = queues.map(|queue| kafka::ShareOffsetsPartitionResponse {
                        partition_index: queue.log.partition.get().cast_signed(),
                        start_offset: queue.start.get().cast_signed(),
                        ..Default::default()
                    });
                    kafka::ShareOffsetsTopicResponse {
                        partitions: partitions.collect(),
                        topic_name: channel.name,
                        topic_id: channel.uuid,
                    }
                },
            );
            groups.push(kafka::ShareOffsetsGroupResponse {
                group_id,
                topics: topics.collect(),
                ..Default::default()
            });
        }
        Some(kafka::DescribeShareGroupOffsetsResponse { groups, ..Default::default() })
    }
}
