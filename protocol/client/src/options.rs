//! Options of clients, producers, consumers and workers, with their defaults.

use std::time::Duration;

use tidelog_wire::batch::Codec;
use tidelog_wire::limits;
use tidelog_wire::records::BuilderLimits;

use crate::consumer::Start;
use crate::error::ClientError;
use crate::login::Login;

/// Most batches in flight per partition. Nodes remember this many batches of a producer to
/// recognise retries.
pub(crate) const IN_FLIGHT_CAP: usize = 5;

/// Longest delivery timeout. Nodes remember the batches of a producer for at least an hour. After
/// that they would accept a retry as a new batch.
pub(crate) const DELIVERY_MAX: Duration = Duration::from_secs(30 * 60);
/// Upper limit of all other timeouts.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Name of the client in the logs of the nodes.
    pub name: String,
    /// The client treats a node as dead if it owes an answer and sends nothing for this long. A change that must not be
    /// repeated, such as the creation of a channel, waits for `idle` instead, but at most for the 2 s that nodes allow.
    pub silence: Duration,
    /// Timeout for connecting to one node.
    pub connect_timeout: Duration,
    /// How long the client retries a request. Produced batches have their own timeout.
    pub request_timeout: Duration,
    /// Pause before a retry, unless the node requests another one.
    pub retry_pause: Duration,
    /// Interval between keep-alive packets on an idle connection.
    pub keep_alive: Duration,
    /// The client closes a connection after receiving nothing for this long.
    pub idle: Duration,
    /// For [`Client::connect_with`](crate::Client::connect_with) and a URL with hosts: a login that is not in the URL.
    pub login: Option<Login>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            name: concat!("tidelog-client ", env!("CARGO_PKG_VERSION")).to_owned(),
            silence: Duration::from_millis(150),
            connect_timeout: Duration::from_millis(1000),
            request_timeout: Duration::from_secs(10),
            retry_pause: Duration::from_millis(20),
            keep_alive: Duration::from_millis(50),
            idle: Duration::from_secs(2),
            login: None,
        }
    }
}

impl ClientOptions {
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        not_beyond("connect_timeout", self.connect_timeout, WAIT_MAX, "at most a day")?;
        not_beyond("request_timeout", self.request_timeout, WAIT_MAX, "at most a day")
    }
}

/// Options of a producer.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// Compression of batches.
    pub codec: Codec,
    /// Whether a record that is too large for its channel is compressed with zstd. It is refused unless it fits then.
    pub compresses_large: bool,
    /// Size at which a batch is full, in bytes before compression. A larger record gets its own
    /// batch, if the nodes accept it.
    pub batch_bytes: usize,
    /// Most records in a batch.
    pub batch_records: u32,
    /// How long an incomplete batch waits for more records. Even with 0, records collect while
    /// other batches are in flight.
    pub linger: Duration,
    /// Most batches in flight per partition, 1 to 5.
    pub in_flight: usize,
    /// How long the producer tries to deliver a record. Starts when its batch is first sent or
    /// waits for a leader. At most 30 minutes.
    pub delivery_timeout: Duration,
    /// How long to wait for an answer before asking other nodes for the leader. If another node
    /// leads, the producer sends the batch there.
    pub attempt_timeout: Duration,
    /// Most bytes of records that are queued or in flight, over all partitions. At this limit
    /// [`crate::Producer::send`] waits.
    pub buffer_bytes: usize,
    /// Most records in the queue of one partition.
    pub queue_records: usize,
    /// How often the producer looks for added partitions, from 100 ms to a day.
    pub metadata_max_age: Duration,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            codec: Codec::None,
            compresses_large: false,
            batch_bytes: limits::BATCH_BYTES_DEFAULT / 2,
            batch_records: 10_000,
            linger: Duration::ZERO,
            in_flight: IN_FLIGHT_CAP,
            delivery_timeout: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(5),
            buffer_bytes: 32 * limits::MIB,
            queue_records: 16 * 1024,
            metadata_max_age: Duration::from_secs(10),
        }
    }
}

impl ProducerOptions {
    /// `lone_bytes_max` is the limit for a batch with a single record.
    pub(crate) const fn batch_limits(&self, lone_bytes_max: usize) -> BuilderLimits {
        BuilderLimits { batch_bytes_max: self.batch_bytes, lone_bytes_max, records_max: self.batch_records }
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
        let range = |name, found: usize, min: usize, max: usize, allowed| {
            if (min..=max).contains(&found) {
                Ok(())
            } else {
                Err(ClientError::Option { name, found: found.to_string(), allowed })
            }
        };

        range("in_flight", self.in_flight, 1, IN_FLIGHT_CAP, "1 to 5")?;
        range("batch_bytes", self.batch_bytes, 1024, limits::BATCH_BYTES_CAP, "1 KiB to 16 MiB")?;
        range(
            "batch_records",
            usize::try_from(self.batch_records).unwrap_or(0),
            1,
            limits::RECORDS_MAX,
            "1 to 1048576",
        )?;
        range("buffer_bytes", self.buffer_bytes, 64 * limits::KIB, 2048 * limits::MIB, "64 KiB to 2 GiB")?;
        range("queue_records", self.queue_records, 1, 1 << 24, "1 to 16777216")?;
        check_metadata_max_age(self.metadata_max_age)?;
        not_beyond("delivery_timeout", self.delivery_timeout, DELIVERY_MAX, "at most 30 minutes")?;
        not_beyond("attempt_timeout", self.attempt_timeout, WAIT_MAX, "at most a day")?;
        not_beyond("linger", self.linger, WAIT_MAX, "at most a day")
    }
}

fn check_metadata_max_age(age: Duration) -> Result<(), ClientError> {
    if (Duration::from_millis(100)..=WAIT_MAX).contains(&age) {
        return Ok(());
    }

    let found = age.as_millis().to_string();
    Err(ClientError::Option { name: "metadata_max_age", found, allowed: "100 to 86400000 ms" })
}

fn not_beyond(
    name: &'static str,
    found: Duration,
    most: Duration,
    allowed: &'static str,
) -> Result<(), ClientError> {
    if found <= most {
        return Ok(());
    }
    Err(ClientError::Option { name, found: format!("{} s", found.as_secs()), allowed })
}

/// Options of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// Largest answer in bytes. A node returns at least one batch, even if it is larger.
    pub max_bytes: u32,
    /// The node waits until this many bytes are available, or until `max_wait` has passed.
    pub min_bytes: u32,
    /// Longest wait at the node for new records.
    pub max_wait: Duration,
    /// Read from the replica of this node, whether it leads or not. It may be behind.
    pub node: Option<u64>,
    /// Read from any replica instead of the leader.
    pub any_replica: bool,
    /// Also return the records of open and aborted transactions.
    pub uncommitted: bool,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            max_bytes: 4 << 20,
            min_bytes: 1,
            max_wait: Duration::from_millis(500),
            node: None,
            any_replica: false,
            uncommitted: false,
        }
    }
}

/// Options of a stream of a whole channel.
#[derive(Clone, Debug)]
pub struct StreamOptions {
    /// The consumer group that stores the offsets of the stream. It must have no Kafka members.
    pub group: Option<String>,
    /// Where the stream begins if its group has no offset for this channel.
    pub start: Start,
    /// How often the stream looks for added partitions, from 100 ms to a day.
    pub metadata_max_age: Duration,
    /// Options for each partition.
    pub consumer: ConsumerOptions,
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self {
            group: None,
            start: Start::Earliest,
            metadata_max_age: Duration::from_secs(10),
            consumer: ConsumerOptions::default(),
        }
    }
}

impl StreamOptions {
    /// The default options for a stream that resumes from the offsets of `group`.
    pub fn group(group: impl Into<String>) -> Self {
        Self { group: Some(group.into()), ..Self::default() }
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
        check_metadata_max_age(self.metadata_max_age)
    }
}

/// Options of a worker.
#[derive(Clone, Debug)]
pub struct WorkerOptions {
    /// Name of the share group. Its workers share the records of the channel.
    pub group: String,
    /// Names and values of settings for a new group. They replace those of [`Admin::create_share_group`](crate::Admin::create_share_group).
    /// A group that exists keeps its settings.
    pub settings: Vec<(String, String)>,
    /// Most bytes of one take. A node returns a single larger record, too.
    pub bytes_max: u32,
}

impl WorkerOptions {
    /// The default options for a worker of `group`.
    pub fn new(group: impl Into<String>) -> Self {
        Self { group: group.into(), settings: Vec::new(), bytes_max: 1 << 20 }
    }
}
