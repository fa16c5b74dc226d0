//! Driver for rskafka. `drivers/serve.py` describes the commands.
//!
//! rskafka has no consumer groups. So a member here reads all partitions from their start, and stores
//! no offsets.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{BufRead as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use chrono::Utc;
use rskafka::BackoffConfig;
use rskafka::client::error::{Error as ClientError, ProtocolError};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::{Record, RecordAndOffset};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

/// How long `poll` waits for the first record, and a fetch for new ones.
const POLL_MS: u16 = 300;
/// Records that a fetch returns at most, in bytes.
const FETCH_BYTES_MAX: i32 = 10 << 20;
/// Longest pause between two attempts. By default, it grows to minutes while a node is away.
const RETRY: Duration = Duration::from_secs(1);
/// How long the cluster may take to create or delete a topic.
const TOPIC_MS: i32 = 10_000;

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let servers = arguments.next().ok_or("the first argument must have the addresses of the nodes")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let mut driver = runtime.block_on(Driver::connect(&servers, arguments.next()))?;
    for line in std::io::stdin().lock().lines() {
        let answer = match runtime.block_on(driver.answer(&serde_json::from_str(&line?)?)) {
            Ok(result) => json!({ "ok": result }),
            Err(failure) => json!({ "error": format!("{failure:?}") }),
        };
        let mut output = std::io::stdout().lock();
        writeln!(output, "{answer}")?;
        output.flush()?;
    }
    Ok(())
}

struct Driver {
    client: Client,
    partitions: BTreeMap<(String, i32), PartitionClient>,
    member: Option<Member>,
}

/// Reads partitions until the driver ends.
struct Member {
    partitions: Vec<i32>,
    values: UnboundedReceiver<Result<Value, Failure>>,
}

impl Driver {
    /// Connects to a node. `login` names a file that `serve.py` describes.
    async fn connect(servers: &str, login: Option<String>) -> Result<Self, Failure> {
        // Otherwise, the client repeats a refused login for ever.
        let deadline = login.is_some().then_some(Duration::ZERO);
        let retries = BackoffConfig { max_backoff: RETRY, deadline, ..BackoffConfig::default() };
        let mut client = ClientBuilder::new(servers.split(',').map(str::to_owned).collect());
        if let Some(login) = login {
            client = secure(client, &serde_json::from_slice(&std::fs::read(login)?)?)?;
        }

        let client = client.backoff_config(retries).build().await?;
        Ok(Self { client, partitions: BTreeMap::new(), member: None })
    }

    async fn answer(&mut self, request: &Value) -> Result<Value, Failure> {
        let topic = request["topic"].as_str().unwrap_or_default();
        match request["do"].as_str().unwrap_or_default() {
            "send" => self.send(topic, request).await,
            // The client has no producer with a state.
            "new_producer" => Ok(Value::Null),
            "append" => self.append(topic, request).await,
            "read" => self.read(topic, number(&request["partition"])?).await,
            "join" => self.join(topic).await,
            "poll" => self.poll().await,
            "assigned" => Ok(json!(self.member.as_ref().map(|member| &member.partitions))),
            "leave" => {
                self.member = None;
                Ok(Value::Null)
            }
            "create" => {
                let controller = self.client.controller_client()?;
                controller.create_topic(topic, number(&request["partitions"])?, 3, TOPIC_MS).await?;
                Ok(Value::Null)
            }
            "describe" => Ok(json!([self.partitions_of(topic).await?.len(), null])),
            "delete" => {
                self.client.controller_client()?.delete_topic(topic, TOPIC_MS).await?;
                Ok(Value::Null)
            }
            // The driver has connected before it takes commands.
            "check" => Ok(Value::Null),
            command => Err(format!("rskafka cannot `{command}`").into()),
        }
    }

    async fn send(&mut self, topic: &str, request: &Value) -> Result<Value, Failure> {
        let records = request["records"].as_array().ok_or("no records")?;
        let records = records.iter().map(record).collect();
        let codec = match request["codec"].as_str().unwrap_or_default() {
            "none" => Compression::NoCompression,
            "gzip" => Compression::Gzip,
            "snappy" => Compression::Snappy,
            "lz4" => Compression::Lz4,
            "zstd" => Compression::Zstd,
            codec => return Err(format!("unknown codec `{codec}`").into()),
        };
        self.partition(topic, number(&request["partition"])?).await?.produce(records, codec).await?;
        Ok(Value::Null)
    }

    /// Each call of the client sends one batch, and waits for its answer.
    async fn append(&mut self, topic: &str, request: &Value) -> Result<Value, Failure> {
        let partition = self.partition(topic, 0).await?;
        let mut outcomes = Vec::new();
        for fields in request["records"].as_array().ok_or("no records")? {
            outcomes.push(match partition.produce(vec![record(fields)], Compression::NoCompression).await {
                Ok(offsets) => json!({ "offset": offsets.first() }),
                Err(
                    error @ ClientError::ServerError {
                        protocol_error: ProtocolError::OffsetOutOfRange, ..
                    },
                ) => {
                    json!({ "conflict": error.to_string() })
                }
                Err(error) => json!({ "error": error.to_string() }),
            });
        }
        Ok(outcomes.into())
    }

    async fn read(&mut self, topic: &str, partition: i32) -> Result<Value, Failure> {
        let partition = self.partition(topic, partition).await?;
        let end = partition.get_offset(OffsetAt::Latest).await?;
        let mut offset = partition.get_offset(OffsetAt::Earliest).await?;
        let mut found = Vec::new();
        while offset < end {
            for RecordAndOffset { record, offset: at } in fetch(partition, offset).await? {
                offset = at + 1;
                let headers: Vec<_> =
                    record.headers.iter().map(|(name, value)| json!([name, text(value)])).collect();
                found.push(json!([
                    record.key.as_deref().map(text),
                    record.value.as_deref().map(text),
                    headers
                ]));
            }
        }
        Ok(found.into())
    }

    async fn join(&mut self, topic: &str) -> Result<Value, Failure> {
        let (sender, values) = unbounded_channel();
        let partitions = self.partitions_of(topic).await?;
        for &partition in &partitions {
            let partition =
                self.client.partition_client(topic, partition, UnknownTopicHandling::Retry).await?;
            let sender = sender.clone();
            tokio::spawn(async move {
                if let Err(failure) = follow(&partition, &sender).await {
                    // Without a receiver, the member has left.
                    sender.send(Err(failure)).ok();
                }
            });
        }

        self.member = Some(Member { partitions, values });
        Ok(Value::Null)
    }

    async fn poll(&mut self) -> Result<Value, Failure> {
        let values = &mut self.member.as_mut().ok_or("no member")?.values;
        let mut found = Vec::new();
        if let Ok(Some(first)) = timeout(Duration::from_millis(POLL_MS.into()), values.recv()).await {
            found.push(first?);
        }
        while let Ok(value) = values.try_recv() {
            found.push(value?);
        }
        Ok(found.into())
    }

    async fn partition(&mut self, topic: &str, partition: i32) -> Result<&PartitionClient, Failure> {
        let key = (topic.to_owned(), partition);
        if !self.partitions.contains_key(&key) {
            let client = self.client.partition_client(topic, partition, UnknownTopicHandling::Retry).await?;
            self.partitions.insert(key.clone(), client);
        }
        Ok(&self.partitions[&key])
    }

    /// rskafka can only list all topics. As with Kafka, the list of a broker that lags may lack a new topic.
    async fn partitions_of(&self, topic: &str) -> Result<Vec<i32>, Failure> {
        for _ in 0..100 {
            let topics = self.client.list_topics().await?;
            if let Some(found) = topics.into_iter().find(|found| found.name == topic) {
                return Ok(found.partitions.into_iter().collect());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err("unknown topic".into())
    }
}

/// Adds TLS and the login.
fn secure(client: ClientBuilder, login: &Value) -> Result<ClientBuilder, Failure> {
    let setting = |name: &str| login[name].as_str().unwrap_or_default().to_owned();
    let mut authorities = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(setting("ca"))? {
        authorities.add(certificate?)?;
    }

    let tls = ClientConfig::builder().with_root_certificates(authorities).with_no_client_auth();
    let credentials = Credentials::new(setting("user"), setting("password"));
    let sasl = match setting("mechanism").as_str() {
        "PLAIN" => SaslConfig::Plain(credentials),
        "SCRAM-SHA-256" => SaslConfig::ScramSha256(credentials),
        "SCRAM-SHA-512" => SaslConfig::ScramSha512(credentials),
        mechanism => return Err(format!("unknown mechanism `{mechanism}`").into()),
    };
    Ok(client.tls_config(Arc::new(tls)).sasl_config(sasl))
}

/// Sends all values of a partition, until the member leaves.
async fn follow(
    partition: &PartitionClient,
    values: &UnboundedSender<Result<Value, Failure>>,
) -> Result<(), Failure> {
    let mut offset = partition.get_offset(OffsetAt::Earliest).await?;
    while !values.is_closed() {
        for RecordAndOffset { record, offset: at } in fetch(partition, offset).await? {
            offset = at + 1;
            values.send(Ok(json!(record.value.as_deref().map(text))))?;
        }
    }
    Ok(())
}

async fn fetch(partition: &PartitionClient, offset: i64) -> Result<Vec<RecordAndOffset>, Failure> {
    Ok(partition.fetch_records(offset, 1..FETCH_BYTES_MAX, POLL_MS.into()).await?.0)
}

/// The record of a request: a list of key, value and headers.
fn record(fields: &Value) -> Record {
    let bytes = |field: &Value| field.as_str().map(|text| text.as_bytes().to_vec());
    let headers = fields[2].as_array().into_iter().flatten();
    Record {
        key: bytes(&fields[0]),
        value: bytes(&fields[1]),
        headers: headers
            .map(|header| {
                (header[0].as_str().unwrap_or_default().to_owned(), bytes(&header[1]).unwrap_or_default())
            })
            .collect(),
        timestamp: Utc::now(),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number(value: &Value) -> Result<i32, Failure> {
    Ok(i32::try_from(value.as_i64().ok_or("no number")?)?)
}
