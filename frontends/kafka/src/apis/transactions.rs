//! The APIs of transactions. `InitProducerId`, `Produce`, `FindCoordinator` and `OffsetFetch` have files of their own.
//!
//! The version of a request selects its protocol: clients send the new versions only if `ApiVersions` has told them that
//! the cluster has the protocol of KIP-890.

mod add_partitions;
mod describe_producers;
#[cfg(test)]
mod tests;
mod tools;

use tidelog_broker::{Broker, Protocol, TransactionSession, seeded};
use tidelog_messages::kafka::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, ApiKey, ApiVersionsResponse, EndTxnRequest,
    EndTxnResponse, ErrorCode, FinalizedFeature, Request, Response, SupportedFeature, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
};
use tidelog_wire::ids::{ProducerEpoch, ProducerId};
use tidelog_wire::records::TransactionEnd;

use crate::errors::{self, KnownCodes};

/// Kafka's name of the feature, and its level with the protocol of KIP-890.
const FEATURE: (&str, i16) = ("transaction.version", 2);
/// First version of `EndTxn` and of `TxnOffsetCommit` with that protocol.
const NEW_FROM: i16 = 5;
/// First version of `AddPartitionsToTxn`, `AddOffsetsToTxn` and `EndTxn` with [`ErrorCode::PRODUCER_FENCED`].
const FENCED_FROM: i16 = 2;
/// First version of these and of `TxnOffsetCommit` with [`ErrorCode::TRANSACTION_ABORTABLE`].
const ABORTABLE_FROM: i16 = 4;

super::answers! {
    /// `session` is that of the connection.
    async fn answer(broker: &Broker, session: &TransactionSession, version: i16, request: Request) {
        match request {
            AddPartitionsToTxn(asked) => add_partitions::answer(broker, session, knows(version), asked).await,
            AddOffsetsToTxn(asked) => add_offsets(broker, session, version, &asked).await,
            EndTxn(asked) => end(broker, session, version, &asked).await,
            TxnOffsetCommit(asked) => stage_offsets(broker, session, version, asked).await,
            DescribeProducers(asked) => describe_producers::answer(broker, asked).await,
            DescribeTransactions(asked) => tools::describe(broker, asked).await,
            ListTransactions(asked) => tools::list(broker, asked).await,
        }
    }
}

/// Tells a client that this node has the new protocol, and that it may use it once all nodes have it.
pub(super) fn add_feature(broker: &Broker, response: &mut ApiVersionsResponse) {
    let name = FEATURE.0.to_owned();
    let level = FEATURE.1;
    response.supported_features =
        vec![SupportedFeature { name: name.clone(), min_version: level, max_version: level }];
    if broker.transactions().are_supported() {
        // Clients ignore features without an epoch. This one never changes again.
        response.finalized_features_epoch = 0;
        response.finalized_features =
            vec![FinalizedFeature { name, max_version_level: level, min_version_level: level }];
    }
}

/// The protocol of a request, if its API has the new one from the version `new_from` on.
pub(super) const fn protocol(version: i16, new_from: i16) -> Protocol {
    if version >= new_from { Protocol::New } else { Protocol::Old }
}

pub(super) const fn run(producer_id: i64, epoch: i16) -> ProducerEpoch {
    ProducerEpoch { id: ProducerId(producer_id), epoch }
}

const fn knows(version: i16) -> KnownCodes {
    KnownCodes { fenced: version >= FENCED_FROM, abortable: version >= ABORTABLE_FROM }
}

async fn add_offsets(
    broker: &Broker,
    session: &TransactionSession,
    version: i16,
    request: &AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let id = request.transactional_id.as_str();
    let producer = run(request.producer_id, request.producer_epoch);
    let added = broker.consumer_groups().add_to_transaction(session, id, producer, &request.group_id).await;
    let error_code =
        added.map_or_else(|error| errors::of_coordinator(&error, knows(version)), |()| ErrorCode::NONE);
    AddOffsetsToTxnResponse { error_code, ..AddOffsetsToTxnResponse::default() }
}

async fn end(
    broker: &Broker,
    session: &TransactionSession,
    version: i16,
    request: &EndTxnRequest,
) -> EndTxnResponse {
    let id = request.transactional_id.as_str();
    let producer = run(request.producer_id, request.producer_epoch);
    let end = if request.committed { TransactionEnd::Committed } else { TransactionEnd::Aborted };
    let knows = if seeded!(FencedAsOldEpoch) { KnownCodes::default() } else { knows(version) };
    match broker.transactions().end(session, id, producer, end, protocol(version, NEW_FROM)).await {
        Ok(next) => EndTxnResponse {
            producer_id: next.id.get(),
            producer_epoch: next.epoch,
            ..EndTxnResponse::default()
        },
        Err(error) => {
            EndTxnResponse { error_code: errors::of_coordinator(&error, knows), ..EndTxnResponse::default() }
        }
    }
}

async fn stage_offsets(
    broker: &Broker,
    session: &TransactionSession,
    version: i16,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let mut response =
        broker.consumer_groups().stage_offsets(session, request, protocol(version, NEW_FROM)).await;
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        if partition.error_code == ErrorCode::INVALID_TXN_STATE && knows(version).abortable {
            partition.error_code = ErrorCode::TRANSACTION_ABORTABLE;
        }
    }
    response
}
