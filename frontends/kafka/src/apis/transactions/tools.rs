//! `DescribeTransactions` and `ListTransactions`: the transactional ids that this node coordinates.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::{Broker, BrokerError, compile_pattern};
use tidelog_messages::kafka::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, ErrorCode,
    ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, TransactionTopic,
};
use tidelog_messages::protocol::{TransactionInfo, TransactionStatus, TransactionSummary};

use crate::errors::{self, KnownCodes};

/// The states that Kafka has. No id is in one of the last two here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

const fn state(status: TransactionStatus) -> &'static str {
    let [empty, open, committing, aborting, committed, aborted, ..] = STATES;
    match status {
        TransactionStatus::Empty => empty,
        TransactionStatus::Open => open,
        TransactionStatus::Committing => committing,
        TransactionStatus::Aborting => aborting,
        TransactionStatus::Committed => committed,
        TransactionStatus::Aborted => aborted,
    }
}

pub(super) async fn describe(
    broker: &Broker,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut response = DescribeTransactionsResponse::default();
    // Each id once. Otherwise a small request could have an answer of any size.
    for transactional_id in request.transactional_ids.into_iter().collect::<BTreeSet<_>>() {
        let failed = |error_code| DescribedTransaction { error_code, ..DescribedTransaction::default() };
        let found = match broker.transactions().describe(&transactional_id).await {
            Ok(Some(info)) => described(broker, &info),
            Ok(None) => failed(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND),
            Err(error) => failed(errors::of_coordinator(&error, KnownCodes::default())),
        };
        response.transaction_states.push(DescribedTransaction { transactional_id, ..found });
    }
    response
}

fn described(
    broker: &Broker,
    TransactionInfo { summary, logs, .. }: &TransactionInfo,
) -> DescribedTransaction {
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for (name, log) in logs.iter().filter_map(|log| Some((broker.channels().channel_name_of(*log)?, log))) {
        topics.entry(name).or_default().extend(i32::try_from(log.partition.get()).ok());
    }
    DescribedTransaction {
        transaction_state: state(summary.status).to_owned(),
        transaction_timeout_ms: i32::try_from(summary.timeout_ms).unwrap_or(i32::MAX),
        transaction_start_time_ms: summary.opened.map_or(-1, |opened| opened.get()),
        producer_id: summary.producer.id.get(),
        producer_epoch: summary.producer.epoch,
        topics: topics
            .into_iter()
            .map(|(topic, partitions)| TransactionTopic { topic, partitions })
            .collect(),
        ..DescribedTransaction::default()
    }
}

pub(super) async fn list(broker: &Broker, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let selected = broker.effects().timeout(broker.limits().request, select(broker, &request)).await;
    let unknown = request.state_filters.into_iter().filter(|state| !STATES.contains(&state.as_str()));
    let none = ListTransactionsResponse { unknown_state_filters: unknown.collect(), ..Default::default() };
    match selected.unwrap_or(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)) {
        Ok(transaction_states) => ListTransactionsResponse { transaction_states, ..none },
        Err(error_code) => ListTransactionsResponse { error_code, ..none },
    }
}

async fn select(
    broker: &Broker,
    request: &ListTransactionsRequest,
) -> Result<Vec<ListedTransaction>, ErrorCode> {
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(compile_pattern).transpose()?;
    // Tools ask every node, and repeat the request only after this code.
    let all = broker.transactions().list().await.map_err(|error| {
        let is_denied = matches!(error, BrokerError::Denied { .. });
        if is_denied { errors::of_any(&error) } else { ErrorCode::COORDINATOR_LOAD_IN_PROGRESS }
    })?;
    let states: BTreeSet<&str> = request.state_filters.iter().map(String::as_str).collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().copied().collect();
    let opened_before = broker.time().get().saturating_sub(request.duration_filter);
    let is_wanted = |one: &TransactionSummary| {
        (states.is_empty() || states.contains(state(one.status)))
            && (producers.is_empty() || producers.contains(&one.producer.id.get()))
            && (request.duration_filter < 0 || one.opened.is_some_and(|opened| opened.get() < opened_before))
    };
    let mut selected = Vec::new();

    for one in all {
        if !is_wanted(&one) {
            continue;
        }
        if let Some(pattern) = &pattern {
            // A large pattern takes milliseconds for each id, and other connections share this thread.
            tokio::task::yield_now().await;
            if !pattern.is_match(&one.id) {
                continue;
            }
        }

        let producer_id = one.producer.id.get();
        let transaction_state = state(one.status).to_owned();
        selected.push(ListedTransaction { transactional_id: one.id, producer_id, transaction_state });
    }
    Ok(selected)
}
