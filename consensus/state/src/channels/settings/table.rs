//! The table of all settings of a channel.
//!
//! The parser, the checks, Kafka's description and the page `docs/reference/settings.md` must agree on each
//! setting. So they all come from one row. A row has the description, the number in files and entries, the
//! name, the apply version that introduced the setting, the allowed values, the default, and what the nodes
//! do with the value.
//!
//! To add a setting, append a row with the next number, and read the value where it has its effect. A test
//! then prints the new tables of the page. Numbers and the meaning of stored values never change.
//!
//! Refuse a value only if it promises a behaviour that the nodes do not have. Accept and store every other
//! value, even if it has no effect. Tools that copy topics go on after a refusal, and then write to a topic
//! without any of its settings.

use std::sync::LazyLock;

use tidelog_wire::encode_enum;
use tidelog_wire::limits::BATCH_BYTES_CAP;

use super::values::Values::{self, Boolean, Int, Limit, ListOf, Long, OneOf, OnlyFalse, Ratio, Replicas};
use super::values::{Value, ValueType};
use Preset::{Depends, Is};

/// What the nodes do with the value of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// They act on it.
    Honoured,
    /// They store and describe it. It has no effect.
    Stored,
    /// They set it themselves. Users cannot.
    ReadOnly,
}

/// The default of a setting.
#[derive(Clone, Copy, Debug)]
enum Preset {
    /// The same value everywhere.
    Is(&'static str),
    /// A value that depends on the node or the channel, in words.
    Depends(&'static str),
}

/// One row of the table.
struct Row {
    name: &'static str,
    since: u16,
    values: Values,
    default: Preset,
    support: Support,
    description: &'static str,
}

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $number:literal $variant:ident $name:literal since $since:literal:
            $values:expr, $default:expr, $support:ident;
    )+) => {
        /// A setting of a channel.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Setting {
            $($(#[doc = $doc])+ $variant,)+
        }

        encode_enum!(Setting { $($number = $variant),+ });

        impl Setting {
            /// All settings, by number.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            const fn row(self) -> &'static Row {
                match self {
                    $(Self::$variant => &Row {
                        name: $name,
                        since: $since,
                        values: $values,
                        default: $default,
                        support: Support::$support,
                        description: concat!($($doc),+),
                    },)+
                }
            }
        }
    };
}

const INT_MAX: i64 = 0x7fff_ffff;
const NO_LIMIT: Preset = Is("-1");
const LARGEST: Preset = Is("9223372036854775807");
#[expect(clippy::as_conversions, reason = "a constant of 16 MiB")]
const BATCH_BYTES_MAX: i64 = BATCH_BYTES_CAP as i64;
/// Smallest limit of [`Setting::DeleteUnusedMs`]: five minutes.
pub const UNUSED_MS_MIN: i64 = 300_000;

settings! {
    /// With `delete`, the retention limits remove old records. With `compact`, the nodes keep the last
    /// record of each key, and take only records with a key.
    1 CleanupPolicy "cleanup.policy" since 1: ListOf(&["delete", "compact"]), Is("delete"), Honoured;
    /// Largest record batch that the channel accepts, in bytes. The value may be above or below the default.
    2 MaxMessageBytes "max.message.bytes" since 1:
        Int(0, BATCH_BYTES_MAX), Depends("`limits.batch_bytes` of the node"), Honoured;
    /// With `LogAppendTime`, the leader replaces the times of records by the time of their append.
    3 TimestampType "message.timestamp.type" since 1:
        OneOf(&["CreateTime", "LogAppendTime"]), Is("CreateTime"), Honoured;
    /// Removes the oldest segments of a partition as long as the remaining segments have at least this many
    /// bytes.
    4 RetentionBytes "retention.bytes" since 1: Limit(0), NO_LIMIT, Honoured;
    /// Removes records this long after their append.
    5 RetentionMs "retention.ms" since 1: Limit(0), NO_LIMIT, Honoured;
    /// Removes the oldest segments of a partition as long as the remaining segments have at least this many
    /// records. Kafka has no such setting.
    6 RetentionRecords "retention.records" since 1: Limit(0), NO_LIMIT, Honoured;
    /// Seals a segment at this age. A segment is also sealed when its age reaches an eighth of
    /// `retention.ms`.
    7 SegmentMs "segment.ms" since 1: Limit(0), NO_LIMIT, Honoured;
    /// Deletes the channel after this time without appends and fetches. Kafka has no such setting.
    8 DeleteUnusedMs "delete.unused.ms" since 1: Limit(UNUSED_MS_MIN), NO_LIMIT, Honoured;
    /// When the nodes last noticed an append or a fetch, in ms since 1970. Only channels with
    /// `delete.unused.ms` have it.
    9 LastUsedMs "last.used.ms" since 1: Long(-1), Depends("none"), ReadOnly;
    /// As `retention.bytes`, for the records on the nodes. The archive keeps the others. No effect if
    /// negative, or without an archive.
    10 LocalRetentionBytes "local.retention.bytes" since 1: Long(-2), NO_LIMIT, Honoured;
    /// As `retention.ms`, for the records on the nodes. The archive keeps the others. No effect if
    /// negative, or without an archive.
    11 LocalRetentionMs "local.retention.ms" since 1: Long(-2), NO_LIMIT, Honoured;
    /// How long a tombstone stays after compaction has removed the older records of its key.
    12 DeleteRetentionMs "delete.retention.ms" since 1: Long(0), Is("86400000"), Honoured;
    /// Compacts a partition again once this fraction of it is new since the last compaction. The nodes round
    /// the value to thousandths.
    13 DirtyRatio "min.cleanable.dirty.ratio" since 1: Ratio, Is("0.5"), Honoured;
    /// Records younger than this are not compacted.
    14 MinCompactionLagMs "min.compaction.lag.ms" since 1: Long(0), Is("0"), Honoured;
    /// Records older than this are compacted, however few they are.
    15 MaxCompactionLagMs "max.compaction.lag.ms" since 1: Long(0), LARGEST, Honoured;
    /// Seals a segment at this size. A change takes effect within seconds, and rewrites no segment.
    16 SegmentBytes "segment.bytes" since 1: Int(4 << 10, 4 << 30),
        Depends("`segment_bytes` of the node, or an eighth of a size limit if that is less"), Honoured;
    /// Refuses a batch with a record whose time is further ahead of the leader's clock. No effect with
    /// `LogAppendTime`.
    17 TimestampAfterMaxMs "message.timestamp.after.max.ms" since 1: Long(0), LARGEST, Honoured;
    /// Refuses a batch with a record whose time is further behind the leader's clock. No effect with
    /// `LogAppendTime`.
    18 TimestampBeforeMaxMs "message.timestamp.before.max.ms" since 1: Long(0), LARGEST, Honoured;

    /// A majority of the replicas syncs each batch before the acknowledgement, so every value is already met.
    19 FlushMessages "flush.messages" since 1: Long(1), LARGEST, Stored;
    /// A majority of the replicas syncs each batch before the acknowledgement, so every value is already met.
    20 FlushMs "flush.ms" since 1: Long(0), LARGEST, Stored;
    /// Raft never elects a replica that lacks acknowledged records.
    21 UncleanLeaderElection "unclean.leader.election.enable" since 1: Boolean, Is("false"), Stored;
    /// The leader always waits for a majority of the replicas. A higher number is refused.
    22 MinInsyncReplicas "min.insync.replicas" since 1: Int(1, INT_MAX), Depends("the majority"), Stored;
    /// Tunes Kafka's files. Clients read the same records.
    23 IndexIntervalBytes "index.interval.bytes" since 1: Int(0, INT_MAX), Is("4096"), Stored;
    /// Tunes Kafka's files. Clients read the same records.
    24 SegmentIndexBytes "segment.index.bytes" since 1: Int(4, INT_MAX), Is("10485760"), Stored;
    /// Tunes Kafka's files. Clients read the same records.
    25 SegmentJitterMs "segment.jitter.ms" since 1: Long(0), Is("0"), Stored;
    /// Tunes Kafka's files. Clients read the same records.
    26 Preallocate "preallocate" since 1: Boolean, Is("false"), Stored;
    /// Tunes Kafka's files. Clients read the same records.
    27 FileDeleteDelayMs "file.delete.delay.ms" since 1: Long(0), Is("60000"), Stored;
    /// Only slows down Kafka's moves of replicas.
    28 LeaderThrottledReplicas "leader.replication.throttled.replicas" since 1: Replicas, Is(""), Stored;
    /// Only slows down Kafka's moves of replicas.
    29 FollowerThrottledReplicas "follower.replication.throttled.replicas" since 1: Replicas, Is(""), Stored;
    /// The nodes store each batch as it was sent. So uncompressed batches take more disk space than in
    /// Kafka, and consumers need the codec of the producer.
    30 CompressionType "compression.type" since 1:
        OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]), Is("producer"), Stored;
    /// The nodes store each batch as it was sent.
    31 GzipLevel "compression.gzip.level" since 1: Int(-1, 9), Is("-1"), Stored;
    /// The nodes store each batch as it was sent.
    32 Lz4Level "compression.lz4.level" since 1: Int(1, 17), Is("9"), Stored;
    /// The nodes store each batch as it was sent.
    33 ZstdLevel "compression.zstd.level" since 1: Int(-131_072, 22), Is("3"), Stored;
    /// An archive copies every channel, also with `false`. Without an archive, `true` is refused.
    34 RemoteStorage "remote.storage.enable" since 1: Boolean, Is("false"), Stored;
    /// An archive never stops copying a channel.
    35 RemoteCopyDisable "remote.log.copy.disable" since 1: OnlyFalse, Is("false"), Stored;
    /// An archive deletes no copies because of `remote.storage.enable`.
    36 RemoteDeleteOnDisable "remote.log.delete.on.disable" since 1: OnlyFalse, Is("false"), Stored;

    /// Work queues deliver a record with the header `tidelog-deliver-at` only from that time on. Only a new channel can get
    /// this setting, and it never changes. Kafka has no such setting.
    37 DeliveryDelay "delivery.delay.enable" since 2: Boolean, Is("false"), Honoured;
    /// Also removes the segments whose records all share groups have finished. It has no effect unless the
    /// channel has a work queue. Kafka has no such setting.
    38 RetentionFinished "retention.finished" since 2: Boolean, Is("false"), Honoured;
    /// The permission to write to a channel decides whether it may get dead letters.
    39 DeadLetterGroups "errors.deadletterqueue.group.enable" since 2: Boolean, Is("false"), Stored;
    /// Refuses appends; open transactions may still end. It shows as `true` only once every partition refuses
    /// appends. Set it for a single channel: it cannot be a default for a name prefix such as `logs.*`. Kafka
    /// has no such setting.
    40 ReadOnly "read.only" since 2: Boolean, Is("false"), Honoured;
    /// Stores the record of a Kafka client with the header `tidelog-expected-offset` only at that offset. Conditional appends
    /// of other clients need no setting. Kafka has no such setting.
    41 ConditionalAppend "conditional.append.enable" since 3: Boolean, Is("false"), Honoured;
}

impl Setting {
    /// The setting with this name, if users can change it.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|setting| setting.name() == name && setting.can_change())
    }

    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.row().name
    }

    /// Its effect, or why it needs none, in sentences.
    #[must_use]
    pub fn description(self) -> &'static str {
        self.row().description.trim()
    }

    /// What the nodes do with its value.
    #[must_use]
    pub const fn support(self) -> Support {
        self.row().support
    }

    /// Whether users can change it.
    #[must_use]
    pub const fn can_change(self) -> bool {
        !matches!(self.support(), Support::ReadOnly)
    }

    /// Its default. `None` if that depends on the node or the channel.
    #[must_use]
    pub fn default(self) -> Option<Value> {
        match self.row().default {
            Is(text) => self.parse(text),
            Depends(_) => None,
        }
    }

    /// Its default as a number. Each append asks for several, so the texts are parsed only once.
    pub(super) fn default_number(self) -> Option<i64> {
        static NUMBERS: LazyLock<Vec<Option<i64>>> =
            LazyLock::new(|| Setting::ALL.iter().map(|setting| setting.default()?.number()).collect());
        *NUMBERS.get(Self::ALL.binary_search(&self).ok()?)?
    }

    /// Its default, in words.
    #[must_use]
    pub fn described_default(self) -> String {
        match self.row().default {
            Is("") => "empty".to_owned(),
            Is(text) => format!("`{text}`"),
            Depends(words) => words.to_owned(),
        }
    }

    /// The type of its values in Kafka.
    #[must_use]
    pub const fn value_type(self) -> ValueType {
        self.values().value_type()
    }

    /// Reads a value as Kafka writes it. `None` if it is not allowed.
    #[must_use]
    pub fn parse(self, text: &str) -> Option<Value> {
        self.values().parse(text)
    }

    /// A stored value as Kafka writes it.
    #[must_use]
    pub fn text(self, value: &Value) -> String {
        self.values().text(value)
    }

    /// Whether `value` can be stored.
    #[must_use]
    pub fn allows(self, value: &Value) -> bool {
        self.parse(&self.text(value)).as_ref() == Some(value)
    }

    /// The allowed values, in words.
    #[must_use]
    pub fn allowed(self) -> String {
        self.values().allowed()
    }

    /// The first apply version that can decode it.
    pub(super) const fn since(self) -> u16 {
        self.row().since
    }

    pub(super) const fn values(self) -> Values {
        self.row().values
    }
}
