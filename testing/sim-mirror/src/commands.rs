//! What operators and clients do with a cluster. Unless a method returns an error, it repeats its request until that succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::{
    AcknowledgedBatch, ChannelRef, PartitionBatch, ProducePipeline, Protocol, TransactionContext,
};
use tidelog_messages::kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequestGroup,
};
use tidelog_messages::protocol::{
    Answer, CopyState, MirrorAnswer, MirrorCreation, MirrorRequest, MirrorSpec, MirrorStatus, Request,
};
use tidelog_operations::mirror::{self, JobReport, PromotionOutcome};

use crate::Place;
use crate::cluster::Cluster;
use crate::ledger::foreign_batch;

/// The name of each cluster's mirror.
pub const MIRROR: &str = "other";

/// The connections of one producer, by process.
#[derive(Default)]
pub struct Connections(BTreeMap<u64, Arc<ProducePipeline>>);

impl Connections {
    /// Sends a batch to the leader once, in the transaction of a transactional id or without one.
    pub async fn send(
        &mut self,
        cluster: &Cluster,
        place: Place,
        id: Option<&'static str>,
        records: Bytes,
    ) -> Result<AcknowledgedBatch, String> {
        let (_, leader) =
            cluster.leader(place).ok_or_else(|| format!("{cluster:?} has no leader of {place:?}"))?;
        let pipeline = Arc::clone(
            self.0.entry(leader.process.number).or_insert_with(|| leader.broker.records().pipeline()),
        );
        let result = leader.run(move |_| async move {
            let channel = ChannelRef::Name(place.0);
            let partition = place.1.cast_signed();
            let batch = PartitionBatch::new(channel, partition, records);
            let transaction = id.map(|id| TransactionContext { id, protocol: Protocol::New });
            pipeline.produce(transaction, vec![batch], Duration::MAX).await.await.pop()?.result
        });

        result
            .await
            .ok()
            .flatten()
            .ok_or("no answer")?
            .map_err(|error| format!("{cluster:?} {place:?}: {error}"))
    }
}

/// The state of a copy in a status.
#[must_use]
pub fn state_in(status: &MirrorStatus, (topic, partition): Place) -> CopyState {
    let mut copies =
        status.channels.iter().filter(|channel| channel.name == topic).flat_map(|channel| &channel.copies);
    copies.find(|copy| copy.log.partition.get() == partition).map_or(CopyState::Unknown, |copy| copy.state)
}

impl Cluster {
    /// Appends one batch without a producer id.
    pub async fn append(&self, place: Place, records: u32) -> AcknowledgedBatch {
        let batch = foreign_batch(records).map(|batch| batch.bytes().clone()).unwrap_or_default();
        self.time
            .until("an append", async || Connections::default().send(self, place, None, batch.clone()).await)
            .await
    }

    /// Tries once to commit an offset of a group without members.
    pub async fn commit(&self, group: &str, place: Place, offset: u64, metadata: String) -> Option<()> {
        let partitions = vec![OffsetCommitRequestPartition {
            partition_index: place.1.cast_signed(),
            committed_offset: offset.cast_signed(),
            committed_metadata: Some(metadata),
            ..Default::default()
        }];

        let topics = vec![OffsetCommitRequestTopic { name: place.0.to_owned(), partitions }];
        let request = OffsetCommitRequest { group_id: group.to_owned(), topics, ..Default::default() };
        let response = self
            .coordinator(group)?
            .run(|broker| async move { broker.consumer_groups().commit_offsets(request).await });
        (response.await.ok()?.topics.pop()?.partitions.pop()?.error_code == ErrorCode::NONE).then_some(())
    }

    /// Tries once to read the offset and the metadata of a group for each topic and partition.
    pub async fn commits(&self, group: &str) -> Option<BTreeMap<(String, i32), (i64, String)>> {
        let request = OffsetFetchRequestGroup { group_id: group.to_owned(), ..Default::default() };
        let found = self
            .coordinator(group)?
            .run(|broker| async move { broker.consumer_groups().fetch_offsets(request).await });
        let mut commits = BTreeMap::new();

        for topic in found.await.ok().filter(|found| found.error_code == ErrorCode::NONE)?.topics {
            for one in topic.partitions {
                assert_eq!(one.committed_leader_epoch, -1, "a copied commit has no leader epoch");
                commits.insert(
                    (topic.name.clone(), one.partition_index),
                    (one.committed_offset, one.metadata.unwrap_or_default()),
                );
            }
        }
        Some(commits)
    }

    /// Sends a request about mirrors.
    pub async fn mirror(&self, request: MirrorRequest) -> Result<MirrorAnswer, String> {
        let answer = self.call(Request::Mirror(Box::new(request))).await.map_err(|error| error.message)?;
        if let Answer::Mirror(answer) = answer { Ok(*answer) } else { Err(format!("{answer:?}")) }
    }

    /// Mirrors the matching topics of the other cluster, with all groups and rules. Commas separate patterns.
    pub async fn follow(&self, pattern: &str) {
        self.create_mirror(pattern, false).await;
    }

    /// As [`Cluster::follow`], and may `adopt` read-only channels.
    pub async fn create_mirror(&self, pattern: &str, adopt: bool) -> MirrorCreation {
        let spec = MirrorSpec {
            topics: pattern.split(',').map(str::to_owned).collect(),
            groups: vec!["*".to_owned()],
            acls: true,
            rate: None,
        };

        let create = async || match self
            .mirror(MirrorRequest::Create { name: MIRROR.to_owned(), spec: spec.clone(), adopt })
            .await
        {
            Ok(MirrorAnswer::Created(creation)) if creation.created => Ok(*creation),
            other => Err(other),
        };

        let creation = self.time.until("a mirror is created", create).await;
        self.journal.say(&format_args!(
            "{self:?} has a mirror, adopted {:?}, not {:?}",
            creation.adopted, creation.not_adopted
        ));
        creation
    }

    /// Pauses the mirror, or resumes it.
    pub async fn pause(&self, paused: bool) {
        self.done(Request::Mirror(Box::new(MirrorRequest::Pause { name: MIRROR.to_owned(), paused }))).await;
    }

    /// The status of the mirror, with its partitions.
    pub async fn status(&self) -> MirrorStatus {
        let request =
            MirrorRequest::Status { name: Some(MIRROR.to_owned()), topics: Vec::new(), partitions: true };
        let ask = async || match self.mirror(request.clone()).await {
            Ok(MirrorAnswer::Status(mut all)) => all.pop().ok_or_else(String::new),
            other => Err(format!("{other:?}")),
        };
        self.time.until("a mirror has a status", ask).await
    }

    /// Waits until a copy has this state.
    pub async fn reach(&self, place: Place, state: CopyState) {
        let has_state = async || {
            let status = self.status().await;
            (state_in(&status, place) == state).then_some(()).ok_or(status)
        };
        self.time.until(state.name(), has_state).await;
    }

    /// Waits until a copy is equal to its source, which is not compacted.
    pub async fn catch_up(&self, place: Place) {
        let is_equal = async || {
            let source = self
                .other
                .get()
                .and_then(std::sync::Weak::upgrade)
                .ok_or("no source")?
                .try_read(place)
                .await?;
            self.try_read(place).await?.difference(&source, false).map_or(Ok(()), Err)
        };
        self.time.until("a copy converges", is_equal).await;
    }

    /// Runs `mirror verify` once. The protection of the clusters differs on purpose: each encrypts or not, and hides the rules
    /// of the user of mirrors. So the report lacks that check.
    pub async fn verify(&self) -> Result<JobReport, String> {
        let mut report = Box::pin(mirror::verify(&self.tool.client(), MIRROR, self.time.now_ms(), &()))
            .await
            .map_err(|error| error.to_string())?;
        report.checks.retain(|check| check.subject != "protection");
        Ok(report)
    }

    /// Runs `mirror failback` once. Transactions may stay open for a few seconds.
    pub async fn failback(&self) -> Result<JobReport, String> {
        let wait = Duration::from_secs(10);
        Box::pin(mirror::failback(&self.tool.client(), MIRROR, wait, self.time.now_ms(), &()))
            .await
            .map_err(|error| error.to_string())
    }

    /// Runs `mirror promote` once. Obstacles may last for a few seconds.
    pub async fn try_promote(&self) -> Result<MirrorStatus, String> {
        match Box::pin(mirror::promote(&self.tool.client(), MIRROR, &[], Duration::from_secs(5))).await {
            Ok(PromotionOutcome::Done(status)) => Ok(*status),
            Ok(PromotionOutcome::Refused { problems, .. }) => Err(format!("{problems:?}")),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Promotes all channels.
    pub async fn promote(&self) -> MirrorStatus {
        self.time.until("a complete copy is promoted", async || self.try_promote().await).await
    }

    /// Makes all channels writable without the source.
    pub async fn fail_over(&self, gap: u64) -> MirrorStatus {
        let client = self.tool.client();
        self.time
            .until("a failover succeeds", async || {
                Box::pin(mirror::failover(&client, MIRROR, &[], gap, true)).await
            })
            .await
    }
}
