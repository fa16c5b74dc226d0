//! Driver for the share consumer of krafka. `drivers/serve.py` describes the commands.

use std::error::Error;
use std::io::{BufRead as _, Write as _};
use std::time::Duration;

use krafka::Kafka;
use krafka::consumer::ConsumerRecord;
use krafka::share_consumer::{AcknowledgementMode, AcquireMode, ShareConsumer};
use serde_json::{Map, Value, json};

/// How long `lock` waits for the first record.
const POLL: Duration = Duration::from_millis(300);

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let servers = std::env::args().nth(1).ok_or("the first argument must have the addresses of the nodes")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let mut workers = Vec::new();
    for line in std::io::stdin().lock().lines() {
        let answer = match runtime.block_on(answer(&servers, &mut workers, &serde_json::from_str(&line?)?)) {
            Ok(result) => json!({ "ok": result }),
            Err(failure) => json!({ "error": format!("{failure:?}") }),
        };
        let mut output = std::io::stdout().lock();
        writeln!(output, "{answer}")?;
        output.flush()?;
    }
    Ok(())
}

async fn answer(servers: &str, workers: &mut Vec<Worker>, request: &Value) -> Result<Value, Failure> {
    if request["do"] == "share" {
        workers.push(Worker::start(servers, request).await?);
        return Ok(json!(workers.len() - 1));
    }

    let number = usize::try_from(request["worker"].as_u64().ok_or("no worker")?)?;
    let worker = workers.get_mut(number).ok_or("unknown worker")?;
    match request["do"].as_str() {
        Some("lock") => worker.lock().await,
        Some("settle") => worker.settle(request["types"].as_array().ok_or("no types")?).await,
        Some("stop") => Ok(json!(worker.consumer.close().await?)),
        other => Err(format!("unknown command {other:?}").into()),
    }
}

struct Worker {
    consumer: ShareConsumer,
    /// The records of the last `lock`.
    held: Vec<ConsumerRecord>,
}

impl Worker {
    async fn start(servers: &str, request: &Value) -> Result<Self, Failure> {
        let text = |name: &str| request[name].as_str().ok_or_else(|| format!("no {name}"));
        let has_limit = request["record_limit"] == true;
        let kafka = Kafka::builder(servers).connect().await?;
        let consumer = kafka
            .share_consumer(text("group")?)
            .acknowledgement_mode(AcknowledgementMode::Explicit)
            .acquire_mode(if has_limit { AcquireMode::RecordLimit } else { AcquireMode::BatchOptimized })
            .max_poll_records(i32::try_from(request["records_max"].as_i64().ok_or("no records_max")?)?)
            .build()
            .await?;
        consumer.subscribe([text("topic")?]).await?;
        Ok(Self { consumer, held: Vec::new() })
    }

    async fn lock(&mut self) -> Result<Value, Failure> {
        self.held = self.consumer.poll(POLL).await?;
        let fields =
            |one: &ConsumerRecord| json!([one.partition, one.offset, one.delivery_count, one.value_str()]);
        Ok(self.held.iter().map(fields).collect())
    }

    async fn settle(&self, types: &[Value]) -> Result<Value, Failure> {
        let mut results = Map::new();
        for (record, kind) in self.held.iter().zip(types) {
            let noted = match kind.as_str() {
                Some("accept") => self.consumer.ack(record),
                Some("release") => self.consumer.release(record),
                Some("reject") => self.consumer.reject(record),
                Some("renew") => self.consumer.renew(record),
                other => return Err(format!("unknown type {other:?}").into()),
            };
            // The client forgets its records when it loses their partition, or joins its group again.
            if let Err(error) = noted {
                results.insert(record.partition.to_string(), json!(format!("{error:?}")));
            }
        }

        for (place, result) in self.consumer.commit().await? {
            let error = result.err().map(|error| format!("{error:?}"));
            results.entry(place.partition.to_string()).or_insert(json!(error));
        }
        Ok(results.into())
    }
}
