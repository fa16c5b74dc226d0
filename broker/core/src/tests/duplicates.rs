//! A batch with the sequence numbers of a stored one is acknowledged only if it has the same records.

use tidelog_messages::protocol::{AccessRequest, Request};
use tidelog_wire::batch::{Batch, ProducerStamp};
use tidelog_wire::ids::ProducerId;

use super::*;
use crate::test_node::{acl, begin_transaction, change_access, once_ready, transactional_batch_of};

type Record<'a> = (Option<&'a str>, Option<&'a str>);

const FIRST: Record<'_> = (Some("alice"), Some("paid"));
const SECOND: Record<'_> = (Some("bob"), Some(""));

fn first_batch(id: ProducerId, records: [Record<'_>; 2], codec: Codec, time: i64) -> Batch {
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for ((key, value), later) in records.into_iter().zip([0, time]) {
        let pushed =
            builder.push(TimestampMs(time + later), key.map(str::as_bytes), value.map(str::as_bytes), &[]);
        assert_eq!(pushed, Ok(PushOutcome::Taken));
    }
    builder.build(Some(ProducerStamp { id, epoch: 0, first_sequence: 0 })).unwrap()
}

/// Appends as a native client does. Returns the base offset, and whether the batch was a duplicate.
async fn append(broker: &Broker, log: LogId, batch: Batch) -> Result<(u64, bool), BrokerError> {
    let acknowledged = broker.records().append(&Request::Produce { log }, batch.into_bytes()).await.await?;
    Ok((acknowledged.base_offset.get(), acknowledged.duplicate))
}

/// Regression: after a failed send, sarama gave other records an epoch and sequence numbers that it had used. The node
/// acknowledged them with the offset of the earlier batch, and dropped them.
#[tokio::test]
async fn other_records_are_no_retry_but_other_times_and_codecs_are() {
    let (_node, own, log) = node_with_channel("orders").await;
    change_access(&own, AccessRequest::Allow(acl("user:shop", "write", "channel:*"))).await;
    let shop = own.serve_as(Principal::User("shop".to_owned()));
    let id = once_ready(async || own.channels().init_producer().await).await.unwrap();
    own.records().produce(log, batch_of(&["before"])).await.unwrap();
    let send = async |records, codec, time| append(&shop, log, first_batch(id, records, codec, time)).await;
    eventually_async("the log knows owners", async || send([FIRST, SECOND], Codec::Gzip, 1).await).await;

    for (codec, time) in [(Codec::Gzip, 1), (Codec::Gzip, 2), (Codec::None, 1), (Codec::Zstd, 3)] {
        assert_eq!(send([FIRST, SECOND], codec, time).await, Ok((1, true)), "{codec:?} at {time}");
    }

    for (records, offset) in [
        ([SECOND, FIRST], 1),
        ([FIRST, (Some("bob"), Some("paid"))], 2),
        ([FIRST, (Some("bob"), None)], 2),
        ([FIRST, (None, Some(""))], 2),
    ] {
        let refused = BrokerError::OtherRecords { log, offset: Offset(offset) };
        assert_eq!(send(records, Codec::Gzip, 1).await, Err(refused), "{records:?}");
    }

    assert_eq!(fetched(&own, fetch(log, 0)).await.unwrap().high_watermark, Offset(3));
    assert_eq!(own.counts().append_duplicates.get(), 4);
}

#[tokio::test]
async fn trimmed_records_count_as_equal() {
    let (_node, own, log) = node_with_channel("orders").await;
    let id = once_ready(async || own.channels().init_producer().await).await.unwrap();
    let send = async |records| append(&own, log, first_batch(id, records, Codec::None, 1)).await;
    assert_eq!(send([FIRST, SECOND]).await, Ok((0, false)));

    own.channels().trim(log, Offset(1)).await.unwrap();
    assert_eq!(send([FIRST, SECOND]).await, Ok((0, true)));
    assert_eq!(send([FIRST, FIRST]).await, Err(BrokerError::OtherRecords { log, offset: Offset(1) }));

    own.channels().trim(log, Offset(2)).await.unwrap();
    assert_eq!(send([FIRST, FIRST]).await, Ok((0, true)));
}

#[tokio::test]
async fn other_records_are_no_retry_in_a_transaction() {
    let (_node, own, log) = node_with_channel("orders").await;
    let producer = begin_transaction(&own, "bank", "orders", "paid").await;
    let send = async |value| {
        let records = transactional_batch_of(producer, value);
        let batch = PartitionBatch::new(ChannelRef::Name("orders"), 0, records);
        let transaction = TransactionContext { id: "bank", protocol: Protocol::New };
        let produced = own.records().pipeline().produce(Some(transaction), vec![batch], Duration::MAX).await;
        produced.await.remove(0).result.unwrap().map(|acknowledged| acknowledged.duplicate)
    };
    assert_eq!(send("paid").await, Ok(true));
    assert_eq!(send("lost").await, Err(BrokerError::OtherRecords { log, offset: Offset(0) }));
}
