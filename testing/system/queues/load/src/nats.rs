//! The peer: a JetStream stream in files, and a pull consumer with explicit acknowledgements. Each has three replicas.
//!
//! A worker sends what `fetch` and `double_ack` of the client send, but in the cheapest way:
//! - It keeps its two inboxes. These functions subscribe for each call, and the servers tell each other about that.
//! - It sends all acknowledgements of a fetch before it waits for their confirmations.
//! - It connects to the leader of the consumer, so that no record passes another server.

use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::{self, stream};
use async_nats::{Client, Message, Subject, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;

use crate::Result;
use crate::rounds::{self, Round, Stepper, WAIT_MAX};

const REPLICAS: usize = 3;
const CONSUMER: &str = "workers";
/// Most published records without an acknowledgement.
const PUBLISHED_MAX: u64 = 1_000;

async fn context(server: &str) -> Result<jetstream::Context> {
    let mut context = jetstream::new(async_nats::connect(server).await?);
    context.set_timeout(WAIT_MAX);
    Ok(context)
}

/// Creates the stream `name` with so many records.
pub(crate) async fn fill(
    server: &str,
    name: &str,
    retention: stream::RetentionPolicy,
    records: u64,
) -> Result<()> {
    let context = context(server).await?;
    let config = stream::Config {
        name: name.to_owned(),
        subjects: vec![name.to_owned()],
        storage: stream::StorageType::File,
        num_replicas: REPLICAS,
        retention,
        ..stream::Config::default()
    };

    context.create_stream(config).await?;
    let subject = Subject::from(name);
    for first in (0..records).step_by(PUBLISHED_MAX as usize) {
        let mut published = Vec::new();
        for number in first..records.min(first + PUBLISHED_MAX) {
            published.push(context.publish(subject.clone(), rounds::value(number)).await?.into_future());
        }
        try_join_all(published).await?;
    }
    Ok(())
}

pub(crate) async fn delete(server: &str, name: &str) -> Result<()> {
    context(server).await?.delete_stream(name).await?;
    Ok(())
}

/// Runs a round with a new consumer of the stream `name`. Returns the records per second.
pub(crate) async fn work(server: &str, name: &str, round: Round) -> Result<f64> {
    let context = context(server).await?;
    let config = pull::Config {
        durable_name: Some(CONSUMER.to_owned()),
        ack_policy: AckPolicy::Explicit,
        // No limit, so that no worker waits for the acknowledgements of others.
        max_ack_pending: -1,
        num_replicas: REPLICAS,
        ..pull::Config::default()
    };

    let mut consumer: PullConsumer = context.create_consumer_on_stream(config, name).await?;
    let cluster =
        consumer.info().await?.cluster.clone().filter(|cluster| cluster.replicas.len() + 1 == REPLICAS);
    let leader =
        cluster.and_then(|cluster| cluster.leader).ok_or("the consumer lacks a leader or a replica")?;

    // The name of a server is its port.
    let leader = format!("127.0.0.1:{leader}");
    let clients = try_join_all((0..round.connections).map(|_| async_nats::connect(&leader))).await?;
    let workers = clients.iter().cycle().take(round.workers).map(|client| Worker::new(client, name));
    let mut measured = round.run(try_join_all(workers).await?).await?;
    let finished = async || {
        let info = consumer.info().await?;
        Ok(info.delivered.stream_sequence.saturating_sub(info.num_ack_pending as u64))
    };

    rounds::confirm(measured.each_once()?, finished).await?;
    context.delete_consumer_from_stream(CONSUMER, name).await?;
    Ok(measured.rate)
}

struct Inbox {
    subject: Subject,
    messages: Subscriber,
}

impl Inbox {
    async fn new(client: &Client) -> Result<Self> {
        let subject = Subject::from(client.new_inbox());
        Ok(Self { messages: client.subscribe(subject.clone()).await?, subject })
    }

    /// The next message. Fails if it is a status, as after a fetch without enough records.
    async fn next(&mut self) -> Result<Message> {
        let message = self.messages.next().await.ok_or("the subscription has ended")?;
        match message.status {
            None => Ok(message),
            Some(status) => Err(format!("nats-server answers {status}: {:?}", message.description).into()),
        }
    }
}

struct Worker {
    client: Client,
    fetches: Subject,
    records: Inbox,
    confirmations: Inbox,
    /// Where the acknowledgements of the last fetch go.
    replies: Vec<Subject>,
}

impl Worker {
    async fn new(client: &Client, stream: &str) -> Result<Self> {
        let records = Inbox::new(client).await?;
        let confirmations = Inbox::new(client).await?;
        let fetches = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{CONSUMER}").into();
        Ok(Self { client: client.clone(), fetches, records, confirmations, replies: Vec::new() })
    }

    /// Acknowledges the records that it has, and fetches so many. Waits for all answers.
    async fn accept_and_fetch(&mut self, records: u32) -> Result<Vec<u64>> {
        let Self { client, fetches, records: inbox, confirmations, replies } = self;
        let accepted = replies.len();
        let mut numbers = Vec::new();
        for reply in replies.drain(..) {
            client
                .publish_with_reply(reply, confirmations.subject.clone(), Bytes::from_static(b"+ACK"))
                .await?;
        }

        if records > 0 {
            let expires = (WAIT_MAX - Duration::from_secs(1)).as_nanos();
            let request = format!(r#"{{"batch":{records},"expires":{expires}}}"#);
            client.publish_with_reply(fetches.clone(), inbox.subject.clone(), request.into()).await?;
        }

        for _ in 0..records {
            let message = inbox.next().await?;
            numbers.push(rounds::number(&message.payload)?);
            replies.push(message.reply.ok_or("a record has no subject for its acknowledgement")?);
        }

        for _ in 0..accepted {
            confirmations.next().await?;
        }
        Ok(numbers)
    }
}

impl Stepper for Worker {
    async fn step(&mut self, records: u32) -> Result<Vec<u64>> {
        tokio::time::timeout(WAIT_MAX, self.accept_and_fetch(records)).await?
    }

    async fn finish(&mut self) -> Result<()> {
        self.step(0).await.map(drop)
    }
}
