//! Writes to the channel `orders` in three ways, and reads it as a stream.
//!
//! ```text
//! tidelog dev -- cargo run -p tidelog-examples --bin client
//! ```
#![expect(clippy::disallowed_methods, reason = "`tidelog dev` passes the URL in the environment")]

use futures_util::TryStreamExt as _;
use tidelog_client::{Client, ClientError, NewChannel, NewRecord, ProducerOptions, StreamOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(&std::env::var("TIDELOG_URL")?).await?;
    let orders = NewChannel { name: "orders".into(), partitions: 1, replicas: None, segment_bytes: None };
    client.admin().create_channel(orders).await?;

    // A producer makes batches, and retries them. A delivery is the result of one record.
    let producer = client.producer("orders", ProducerOptions::default()).await?;
    let delivery = producer.send(NewRecord::keyed("order-17", "placed")).await?;
    let placed = delivery.await?;
    producer.close().await?;

    // An appender stores all records of a call or none, here only if nobody else has written.
    let mut appender = client.appender("orders", placed.partition).await?;
    let end = placed.offset.plus(1);
    appender.append_if(end, ["paid", "sent"].map(|value| NewRecord::keyed("order-17", value))).await?;
    match appender.append_if(end, [NewRecord::keyed("order-17", "cancelled")]).await {
        Err(ClientError::Conflict { end, .. }) => println!("too late: the partition ends at {end}"),
        other => println!("cancelled at offset {}", other?.base_offset),
    }

    // A stream has all partitions. The next stream of this group begins behind the commit.
    let mut stream = client.stream("orders", StreamOptions::group("billing")).await?;
    while let Some(next) = stream.try_next().await? {
        let value = next.record.value.unwrap_or_default();
        println!("{} {}", next.record.offset, String::from_utf8_lossy(&value));
        stream.commit().await?;
        if value == "sent" {
            break;
        }
    }
    Ok(())
}
