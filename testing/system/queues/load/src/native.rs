//! tidelog's side of `queue-speed`, with the default options of its Rust client.

use std::path::Path;

use futures_util::future::try_join_all;
use tidelog_client::{
    Client, ClientOptions, Delivery, Job, NewRecord, Producer, ProducerOptions, Profile, QueueInfo, Worker,
    WorkerOptions,
};

use crate::Result;
use crate::rounds::{self, Round, Stepper, WAIT_MAX};

pub(crate) fn connect(profile: &Path) -> Result<Client> {
    Ok(Client::new(Profile::load(profile)?, ClientOptions::default())?)
}

/// The client of each worker of a round.
fn clients(profile: &Path, round: Round) -> Result<Vec<Client>> {
    let clients = (0..round.connections).map(|_| connect(profile)).collect::<Result<Vec<_>>>()?;
    Ok(clients.into_iter().cycle().take(round.workers).collect())
}

/// Appends the records in their order, and returns once all are durable.
pub(crate) async fn store(
    profile: &Path,
    channel: &str,
    records: impl Iterator<Item = NewRecord>,
) -> Result<()> {
    let producer = connect(profile)?.producer(channel, ProducerOptions::default()).await?;
    let mut sent = 0;
    let mut last = None;
    for record in records {
        sent = sent + 1;
        last = Some(producer.send(record).await?);
    }

    last.ok_or("there is no record to store")?.await?;
    producer.flush().await?;
    match producer.summary().records() {
        stored if stored == sent => Ok(()),
        stored => Err(format!("only {stored} of {sent} records are stored").into()),
    }
}

/// Stores a backlog.
pub(crate) async fn fill(profile: &Path, channel: &str, records: u64) -> Result<()> {
    store(profile, channel, (0..records).map(|number| NewRecord::value(rounds::value(number)))).await
}

/// The only queue of `group`.
pub(crate) async fn queue(client: &Client, group: &str) -> Result<QueueInfo> {
    let described = client.admin().share_group(group).await?.ok_or("the group does not exist")?;
    Ok(described.queues.into_iter().next().ok_or("the leader of the queue does not answer")?)
}

/// Runs a round with the new `group`. Returns the records per second.
pub(crate) async fn work(profile: &Path, channel: &str, group: &str, round: Round) -> Result<f64> {
    let mut workers = Vec::new();
    for client in clients(profile, round)? {
        let worker = client.worker(channel, WorkerOptions::new(group)).await?;
        workers.push(NativeWorker { worker, jobs: Vec::new() });
    }

    let mut measured = round.run(workers).await?;
    let client = connect(profile)?;
    rounds::confirm(measured.each_once()?, async || Ok(queue(&client, group).await?.start.get())).await?;
    Ok(measured.rate)
}

/// Runs a round of producers. Returns the records per second.
pub(crate) async fn append(profile: &Path, channel: &str, round: Round) -> Result<f64> {
    let clients = clients(profile, round)?;
    let producers = clients.iter().map(|client| client.producer(channel, ProducerOptions::default()));
    let mut measured = round.run(try_join_all(producers).await?).await?;
    measured.each_once()?;
    Ok(measured.rate)
}

pub(crate) fn value_of(job: &Job) -> &[u8] {
    job.record.value.as_deref().unwrap_or_default()
}

struct NativeWorker {
    worker: Worker,
    /// Taken, and not accepted yet.
    jobs: Vec<Job>,
}

impl Stepper for NativeWorker {
    async fn step(&mut self, records: u32) -> Result<Vec<u64>> {
        let Self { worker, jobs } = self;
        if !jobs.is_empty() {
            let (accepted, taken) = worker.accept_and_take(jobs, records).await;
            *jobs = accepted.and(taken)?;
        }
        if jobs.is_empty() {
            *jobs = worker.take_within(records, WAIT_MAX).await?;
        }
        jobs.iter().map(|job| rounds::number(value_of(job))).collect()
    }

    async fn finish(&mut self) -> Result<()> {
        Ok(self.worker.accept(&std::mem::take(&mut self.jobs)).await?)
    }
}

/// The numbers of appended records are their offsets.
impl Stepper for Producer {
    async fn step(&mut self, records: u32) -> Result<Vec<u64>> {
        let value = rounds::value(0);
        let mut sent = Vec::new();
        for _ in 0..records {
            sent.push(self.send(NewRecord::value(value.clone())).await?);
        }

        let delivered = try_join_all(sent).await?;
        Ok(delivered.iter().map(|delivered| delivered.offset.get()).collect())
    }

    async fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}
