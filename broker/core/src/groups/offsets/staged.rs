//! An application that reads and writes in one transaction must commit its offsets together with its records
//! ([KIP-98]). So such offsets are *staged*: they are stored, but count only once their transaction commits.
//!
//! 1. The coordinator of the consumer group gets a *permit* from the transaction coordinator: the
//!    confirmation that the transaction is open and includes this consumer group.
//! 2. It checks the member and proposes the offsets under one lock, as for a plain commit. So the entry
//!    precedes the entry of any rebalance that removes the member, and the next owner of a partition finds
//!    the staged offset.
//! 3. That owner asks for *stable* offsets, which no open transaction can change. The request waits up to 2 s
//!    for the end of the transaction. After that, the client gets an error and asks again.
//!
//! Not here: the end of the transaction, which commits or drops the offsets (`crate::transactions`).
//!
//! [KIP-98]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequestGroup,
    OffsetFetchResponseGroup, TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
};
use tidelog_state::command::{LOGS_PER_ENTRY_MAX, MetaCommand};
use tidelog_state::groups::{ConsumerCommand, ConsumerGroup};
use tidelog_state::transactions::{TransactionRefusal, TransactionScope};
use tidelog_wire::ids::{LogId, ProducerEpoch, ProducerId};

use super::{Offsets, fail_accepted};
use crate::error::{BrokerError, not_ready};
use crate::groups::coordinator::{LocatedGroup, MissingGroupPolicy};
use crate::groups::group::Group;
use crate::groups::messages::Sender;
use crate::groups::{ConsumerGroups, positions};
use crate::transactions::coordinator::Writer;
use crate::transactions::{Protocol, TransactionSession};

/// Longest wait for staged offsets. A longer one would delay the heartbeats on the same connection too much.
const STABLE_WAIT: Duration = Duration::from_secs(2);

impl ConsumerGroups<'_> {
    /// Adds the consumer group `name` to the transaction of an old client. Claims a new name first, so that
    /// no new raft group becomes its coordinator before the offsets arrive. The request can be repeated after
    /// any error.
    pub async fn add_to_transaction(
        self,
        session: &TransactionSession,
        id: &str,
        producer: ProducerEpoch,
        name: &str,
    ) -> Result<(), BrokerError> {
        self.transactions().check_transaction(Operation::Write, id)?;
        let node = self.context.open()?;
        let catalogue = node.catalogue();
        // If the client cannot have this name, the next step or `stage_offsets` tells it why.
        if catalogue.claim(name).is_none()
            && self.check_group(Operation::Read, name).is_ok()
            && !catalogue.share_groups().has_subscribed(name)
            && let Some(group) = catalogue.coordinator_group(name)
            && let Ok(_share) = self.admit_name(&catalogue, name)
        {
            let claim = MetaCommand::ClaimConsumerGroups { group, above: 0, names: vec![name.to_owned()] };
            if node.change_catalogue(claim, self.context.limits().request).await.is_err() {
                return Err(not_ready!("the coordinator of the consumer group"));
            }
        }
        self.transactions().add_consumer_group(session, id, producer, name).await
    }

    /// Stages offsets in the transaction of a producer. They are durable on a majority when the answer comes, and count
    /// once the transaction commits.
    pub async fn stage_offsets(
        self,
        session: &TransactionSession,
        request: TxnOffsetCommitRequest,
        protocol: Protocol,
    ) -> TxnOffsetCommitResponse {
        let id = request.transactional_id.as_str();
        let epoch = request.generation_id_or_member_epoch;
        let producer = ProducerEpoch { id: ProducerId(request.producer_id), epoch: request.producer_epoch };
        let sender = Sender { member_id: request.member_id, instance_id: request.group_instance_id };
        let located = async {
            self.transactions().check_transaction(Operation::Write, id).map_err(code_of)?;
            let missing = if epoch < 0 { MissingGroupPolicy::Create } else { MissingGroupPolicy::Leave };
            self.locate(Operation::Read, &request.group_id, missing).await?.with_current_topics().await
        };
        let located = located.await;
        let (set, mut topics) = self.check_offsets(located, request.topics.into_iter().map(plain).collect());

        if !set.is_empty()
            && let Ok(located) = located
            && let Err(error_code) =
                self.stage(located, session, Writer { id, producer, protocol }, &sender, epoch, set).await
        {
            self.log_group_limit("commit", located.name, error_code);
            fail_accepted(&mut topics, error_code);
        }
        TxnOffsetCommitResponse { topics, ..TxnOffsetCommitResponse::default() }
    }

    /// As [`ConsumerGroups::fetch_offsets`] for each request, but returns no offset that an open transaction may still
    /// change. Waits up to 2 s in all for those. Then their partitions get [`ErrorCode::UNSTABLE_OFFSET_COMMIT`].
    pub async fn fetch_stable_offsets(
        self,
        requests: Vec<OffsetFetchRequestGroup>,
    ) -> Vec<OffsetFetchResponseGroup> {
        let deadline = self.context.effects().after(STABLE_WAIT);
        let mut responses = Vec::new();
        for request in requests {
            responses.push(self.offsets(request, Some(deadline)).await);
        }
        responses
    }

    async fn stage(
        self,
        located: LocatedGroup<'_>,
        session: &TransactionSession,
        writer: Writer<'_>,
        sender: &Sender,
        epoch: i32,
        set: Offsets,
    ) -> Result<(), ErrorCode> {
        let coordinator =
            self.transactions().check_transaction(Operation::Write, writer.id).map_err(code_of)?;
        let wanted = TransactionScope {
            consumers: [(located.name.to_owned(), located.group)].into(),
            ..TransactionScope::default()
        };
        let shares = self.transactions().admit_write(coordinator, writer.producer.id, &wanted);
        let _shares = shares.map_err(code_of)?;
        let permit =
            coordinator.permit_for_offsets(writer, located.name, located.group, self.context.deadline());
        let permit = Box::new(permit.await.map_err(code_of)?);
        let finished = coordinator.last_finished(located.group, &permit.transaction);
        let offsets: BTreeSet<_> = set.iter().map(|(log, set)| (*log, set.offset.0)).collect();

        if writer.protocol == Protocol::Old
            && !session.offsets.admits(located.group, (located.name, offsets), &permit.transaction, finished)
        {
            // The only error after which every client repeats this request: `findings/kafkajs-offsets-retries.sh`.
            return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        }

        remove_outdated(located).await?;
        for part in set.chunks(LOGS_PER_ENTRY_MAX) {
            let logs: BTreeSet<LogId> = part.iter().map(|(log, _)| *log).collect();
            let check = |group: &mut Group, now| group.check_staging(now, sender, epoch, &logs);
            let stage = |_: Option<&ConsumerGroup>, _, claim| {
                let name = located.name.to_owned();
                let permit = permit.clone();
                Some(ConsumerCommand::Stage { name, claim, permit, set: part.to_vec() })
            };
            located.commit(check, stage).await?;
        }

        session.offsets.staged(located.group, &permit.transaction);
        Ok(())
    }
}

/// Removes the offsets of deleted topics that are not needed any more. A plain commit does that, but a
/// consumer group may never send one.
async fn remove_outdated(located: LocatedGroup<'_>) -> Result<(), ErrorCode> {
    let outdated = |stored: Option<&ConsumerGroup>| {
        let stored = stored?;
        let replaced = stored.offsets.keys().copied().collect();
        Some(positions::outdated(&located.catalogue(), stored, &replaced)).filter(|logs| !logs.is_empty())
    };
    if located.coordinator.read_applied(located.group, |state| outdated(state.group(located.name)))?.is_none()
    {
        return Ok(());
    }

    let remove = |stored: Option<&ConsumerGroup>, _, claim| {
        let name = located.name.to_owned();
        let remove = outdated(stored)?;
        Some(ConsumerCommand::Commit { name, claim, set: Vec::new(), remove })
    };
    located.commit(|_, _| Ok(()), remove).await
}

fn plain(topic: TxnOffsetCommitRequestTopic) -> OffsetCommitRequestTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    });
    OffsetCommitRequestTopic { name: topic.name, partitions: partitions.collect() }
}

/// The code for a transaction that takes no offsets now.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other errors pass, and clients retry")]
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn code_of(error: BrokerError) -> ErrorCode {
    match error {
        BrokerError::Denied { .. } => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        BrokerError::InvalidRequest { .. } => ErrorCode::INVALID_REQUEST,
        BrokerError::Transaction(TransactionRefusal::UnknownProducer) => {
            ErrorCode::INVALID_PRODUCER_ID_MAPPING
        }
        BrokerError::Transaction(TransactionRefusal::Fenced) => ErrorCode::INVALID_PRODUCER_EPOCH,
        BrokerError::Transaction(TransactionRefusal::NotJoined | TransactionRefusal::TooLarge) => {
            ErrorCode::INVALID_TXN_STATE
        }
        _ => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    }
}
