//! What operators see of transactions, and their aborts.

use tidelog_messages::protocol::{
    AccessRequest, Answer, ConsumerRequest, OffsetSpec, OpenRecords, OpenSelection, Owner, Request,
    SearchAnswer, TransactionAnswer, TransactionRequest, TransactionStatus, UsageAnswer, UsageRequest,
};
use tidelog_state::command::Command;
use tidelog_state::outcome::Outcome;
use tidelog_state::transactions::{Permit, Transaction};
use tidelog_wire::ids::{GroupId, LogId, ProducerEpoch, RaftIndex, TimestampMs};
use tidelog_wire::records::TransactionEnd;

use super::*;
use crate::test_node::{TIMEOUT, acl, begin_transaction, change_access, transactional_batch_of};

async fn end(
    broker: &Broker,
    id: &str,
    producer: ProducerEpoch,
    end: TransactionEnd,
) -> Result<(), BrokerError> {
    let session = TransactionSession::default();
    broker.transactions().end(&session, id, producer, end, Protocol::New).await.map(drop)
}

async fn number(broker: &Broker, id: &str) -> u64 {
    broker.transactions().describe(id).await.unwrap().unwrap().summary.number.unwrap()
}

async fn open(broker: &Broker, selection: OpenSelection) -> Vec<OpenRecords> {
    let request = TransactionRequest::Open { group: GROUP, selection, after: None };
    match broker.answer(Request::Transactions(request)).await {
        Ok(Answer::Transactions(TransactionAnswer::Open(open))) => open,
        other => panic!("{other:?}"),
    }
}

/// The offsets of the committed records, and the last stable offset.
async fn committed(broker: &Broker, log: LogId) -> (Vec<u64>, u64) {
    let stable = broker.records().offset_at(log, OffsetSpec::Stable, false).await.unwrap();
    let answer = broker.records().answer_search(search::first_step(log)).await;
    let Ok(SearchAnswer::Page(page)) = answer else { panic!("{answer:?}") };
    let of_log = page.records.iter().filter(|found| found.partition == log.partition);
    (of_log.map(|found| found.record.offset.get()).collect(), stable.get())
}

#[tokio::test]
async fn an_operator_finds_the_transaction_that_holds_a_partition_back_and_aborts_it() {
    let (_node, broker, log) = node_with_channel("orders").await;
    broker.records().produce(log, batch_of(&["before"])).await.unwrap();
    let producer = begin_transaction(&broker, "stuck", "orders", "open").await;
    let later = begin_transaction(&broker, "later", "orders", "committed").await;
    assert_eq!(committed(&broker, log).await, (vec![0], 1));

    let [held] = &open(&broker, OpenSelection::OldestOf(log.generation)).await[..] else { panic!() };
    assert_eq!(
        (held.id(), held.last_stable_offset, held.high_watermark),
        (Some("stuck"), Offset(1), Offset(3))
    );

    let producers = broker.transactions().producers(log).await.unwrap();
    let producers: Vec<_> =
        producers.iter().map(|one| (one.producer, one.last_sequence, one.open_from)).collect();
    assert_eq!(producers, [(producer, 0, Some(Offset(1))), (later, 0, Some(Offset(2)))]);
    end(&broker, "later", later, TransactionEnd::Committed).await.unwrap();
    assert!(broker.monitoring().metrics_page(0).await.contains("tidelog_transaction_held_partitions 1\n"));

    broker.transactions().abort("stuck", number(&broker, "stuck").await).await.unwrap();
    assert_eq!(committed(&broker, log).await, (vec![0, 2], 5));
    assert!(end(&broker, "stuck", producer, TransactionEnd::Committed).await.is_err());

    let listed = broker.transactions().list().await.unwrap();
    let listed: Vec<_> = listed.iter().map(|one| (one.id.as_str(), one.status)).collect();
    assert_eq!(listed, [("later", TransactionStatus::Committed), ("stuck", TransactionStatus::Aborted)]);

    let page = broker.monitoring().metrics_page(0).await;
    for (cause, count) in [("commit", 1), ("operator", 1), ("abort", 0), ("fenced", 0)] {
        assert!(
            page.contains(&format!("tidelog_transactions_ended_total{{cause=\"{cause}\"}} {count}\n")),
            "{page}"
        );
    }
}

#[tokio::test]
async fn a_late_abort_neither_claims_success_nor_hits_the_next_transaction() {
    let (_node, broker) = TestNode::start_with_broker().await;
    channel(&broker, "orders").await;
    let producer = begin_transaction(&broker, "billing", "orders", "first").await;
    let first = number(&broker, "billing").await;
    end(&broker, "billing", producer, TransactionEnd::Committed).await.unwrap();

    let late = async || broker.transactions().abort("billing", first).await;
    assert!(matches!(late().await, Err(BrokerError::NotAborted { .. })));
    let producer = begin_transaction(&broker, "billing", "orders", "second").await;
    assert!(matches!(late().await, Err(BrokerError::NotAborted { .. })));
    assert_eq!(end(&broker, "billing", producer, TransactionEnd::Committed).await, Ok(()));
}

/// An unsafe recovery leaves records whose transaction coordinator it does not know, and a timer aborts them. Their real
/// one knew nothing of that, and acknowledged the commit.
#[tokio::test]
async fn a_transaction_that_a_recovery_has_cut_off_from_its_coordinator_cannot_be_committed() {
    let (node, broker, log) = node_with_channel("orders").await;
    let first = begin_transaction(&broker, "billing", "orders", "first").await;
    let session = TransactionSession::default();
    let commit = TransactionEnd::Committed;
    let producer =
        broker.transactions().end(&session, "billing", first, commit, Protocol::New).await.unwrap();
    broker.transactions().add_logs(&session, "billing", producer, &[log]).await.unwrap();

    let number = number(&broker, "billing").await;
    let opened = TimestampMs(0);
    let transaction = Transaction {
        id: String::new(),
        producer,
        coordinator: GroupId::META,
        number,
        timeout_ms: 0,
        opened,
    };

    let permit = Box::new(Permit { transaction, follows_abort: false, confirmed_at: RaftIndex::ZERO });
    let batch = transactional_batch_of(producer, "salvaged");
    let salvaged = Command::AppendInTransaction {
        log,
        append_time: opened,
        owner: broker.owner,
        permit,
        resumes: None,
        batch,
    };

    let outcome = node.handle().submit(GROUP, salvaged, TIMEOUT).await;
    assert!(matches!(outcome, Ok(Outcome::Appended { .. })), "{outcome:?}");
    eventually_async("the transaction is aborted", async || committed(&broker, log).await == (vec![0], 4))
        .await;
    assert!(end(&broker, "billing", producer, TransactionEnd::Committed).await.is_err());
}

#[tokio::test]
async fn only_a_copied_transaction_can_be_aborted_in_one_log() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let orders = channel(&broker, "orders").await;
    let restored = channel(&broker, "restored").await;
    let producer = begin_transaction(&broker, "billing", "orders", "open").await;
    let batch = transactional_batch_of(producer, "copied");
    let chain = broker.records().chain_at(restored, Offset(0)).await.unwrap();
    copy(&broker, restored, Offset(0), chain, batch, None).await.unwrap();

    let [copied] = &open(&broker, OpenSelection::Copied).await[..] else { panic!() };
    assert_eq!((copied.log, &copied.owner), (restored, &Owner::Copied));

    let abort = |log| Request::Transactions(TransactionRequest::AbortCopied { log, producer: producer.id });
    assert!(matches!(broker.answer(abort(orders)).await, Err(BrokerError::HasCoordinator { .. })));
    for _ in 0..2 {
        assert_eq!(broker.answer(abort(restored)).await, Ok(Answer::Done));
    }

    assert_eq!(
        (committed(&broker, restored).await, committed(&broker, orders).await),
        ((vec![], 2), (vec![], 0))
    );
}

#[tokio::test]
async fn a_client_sees_only_its_transactional_ids_and_channels() {
    let (_node, own) = TestNode::start_with_broker().await;
    let orders = channel(&own, "orders").await;
    let salaries = channel(&own, "salaries").await;
    begin_transaction(&own, "billing", "salaries", "x").await;
    begin_transaction(&own, "payroll", "orders", "x").await;
    for resource in ["channel:orders", "transaction:bill*"] {
        change_access(&own, AccessRequest::Allow(acl("user:alice", "describe", resource))).await;
    }

    let alice = own.serve_as(Principal::User("alice".to_owned()));
    let listed = alice.transactions().list().await.unwrap();
    assert_eq!(listed.iter().map(|one| &one.id).collect::<Vec<_>>(), ["billing"]);
    assert_eq!(alice.transactions().describe("billing").await.unwrap().unwrap().logs, []);
    assert_eq!(open(&alice, OpenSelection::OldestOf(salaries.generation)).await, []);
    assert_eq!(open(&alice, OpenSelection::OldestOf(orders.generation)).await[0].id(), None);
}

/// Consumers commit the offset behind their last record, which is before the control batch.
#[tokio::test]
async fn control_batches_and_aborted_records_at_the_end_of_a_log_are_no_lag() {
    let (_node, broker, log) = node_with_channel("orders").await;
    for outcome in [TransactionEnd::Committed, TransactionEnd::Aborted] {
        let producer = begin_transaction(&broker, "shop", "orders", "x").await;
        end(&broker, "shop", producer, outcome).await.unwrap();
    }
    for (name, offset, expected) in [("behind", 0, 4), ("current", 1, 0)] {
        let name = name.to_owned();
        let offsets = vec![(log, Offset(offset))];
        broker
            .consumer_groups()
            .answer(ConsumerRequest::SetOffsets { name: name.clone(), offsets })
            .await
            .unwrap();

        // On a busy machine the answer may come before the read of the log.
        let lag = eventually_async("the age of the lag", async || {
            let answer = broker.monitoring().usage(UsageRequest::Group { name: name.clone() }).await;
            let Ok(UsageAnswer::Group(Some(found))) = answer else { panic!("{answer:?}") };
            found.lag.seconds.map(|_| found.lag.records)
        })
        .await;
        assert_eq!(lag, Some(expected), "{name}");
    }
}
