//! Size limits, and assertions that nested limits are consistent.
//!
//! A batch travels inside a raft entry, which is inside a raft message, a network frame and a QUIC stream. If
//! an inner limit exceeded an outer limit, a node could accept a batch that no follower can receive. The
//! assertions at the end reject such a build.

/// Bytes in one KiB.
pub const KIB: usize = 1024;
/// Bytes in one MiB.
pub const MIB: usize = 1024 * KIB;

/// Largest batch that a node accepts by default.
pub const BATCH_BYTES_DEFAULT: usize = MIB;
/// Largest batch that any configuration may allow.
pub const BATCH_BYTES_CAP: usize = 16 * MIB;
/// Largest batch in a log, where it may be encrypted.
pub const STORED_BATCH_BYTES_MAX: usize = BATCH_BYTES_CAP + crate::batch::ENCRYPTION_BYTES;
/// Largest raft entry: a batch with its log id, or a command of the meta group.
pub const ENTRY_BYTES_MAX: usize = BATCH_BYTES_CAP + 64 * KIB;
/// Largest raft message. Several small entries share one message. One entry of the largest size
/// always fits.
pub const MESSAGE_BYTES_MAX: usize = ENTRY_BYTES_MAX + MIB;
/// Largest frame between two nodes: a message with its envelope.
pub const PEER_FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX + 4 * KIB;
/// Flow-control window of one QUIC stream, between nodes and to clients.
pub const STREAM_WINDOW_BYTES: usize = 32 * MIB;
/// Most uncommitted bytes that one raft group may hold in proposals.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * MIB;

/// Largest bincode header of a native-protocol frame. The cluster's metadata needs the most.
pub const PROTOCOL_HEADER_BYTES_MAX: usize = 4 * MIB;
/// Largest payload of a native-protocol frame: one batch, or fetched batches back to back. A restore sends
/// encrypted batches.
pub const PROTOCOL_PAYLOAD_BYTES_MAX: usize = STORED_BATCH_BYTES_MAX;
/// Largest native-protocol frame: both lengths, header and payload.
pub const PROTOCOL_FRAME_BYTES_MAX: usize = 8 + PROTOCOL_HEADER_BYTES_MAX + PROTOCOL_PAYLOAD_BYTES_MAX;
/// Largest answer to a fetch. One batch always fits, so a reader can always advance.
pub const FETCH_BYTES_MAX: usize = BATCH_BYTES_CAP;

/// Largest request of a Kafka client by default, as in Kafka. A produce request may carry a batch for
/// each of many partitions.
pub const KAFKA_FRAME_BYTES_MAX: usize = 100 * MIB;
/// Largest request of a Kafka client that has not authenticated itself yet.
pub const KAFKA_FRAME_BYTES_BEFORE_LOGIN: usize = 64 * KIB;
/// Most memory for the array elements of one Kafka message. An element can take some ten times
/// more memory than bytes of the frame.
pub const KAFKA_ELEMENTS_BYTES_MAX: usize = 32 * MIB;

/// Largest decompressed size of one batch's records. Readers stop decompressing at this limit.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 * MIB;
/// Smallest record: length, attributes, timestamp, offset, key, value and headers take one byte
/// each.
pub const RECORD_BYTES_MIN: usize = 7;
/// Most records in one batch. A parsed record takes some hundred bytes of memory, however small it
/// is in the batch. This limit bounds the memory that a small, well compressed batch can cost its
/// reader.
pub const RECORDS_MAX: usize = 1 << 20;
/// Most headers of one record.
pub const RECORD_HEADERS_MAX: usize = 16 * KIB;

/// Least memory that a node plans with. Its budgets then still take a batch of [`BATCH_BYTES_CAP`].
pub const MEMORY_BYTES_MIN: u64 = 256 << 20;
/// Most memory that a configuration may give a node.
pub const MEMORY_BYTES_MAX: u64 = 16 << 40;

/// Longest channel name, in bytes. Names are ASCII letters, digits, `.`, `_` and `-`.
pub const CHANNEL_NAME_BYTES_MAX: usize = 249;
/// Longest text that a peer may send as its name, version or message.
pub const TEXT_BYTES_MAX: usize = 16 * KIB;

const _: () = assert!(BATCH_BYTES_DEFAULT <= BATCH_BYTES_CAP, "the default batch exceeds the cap");
const _: () = assert!(STORED_BATCH_BYTES_MAX < ENTRY_BYTES_MAX, "a batch must fit into an entry");
const _: () = assert!(ENTRY_BYTES_MAX < MESSAGE_BYTES_MAX, "an entry must fit into a message");
const _: () = assert!(MESSAGE_BYTES_MAX < PEER_FRAME_BYTES_MAX, "a message must fit into a peer frame");
const _: () =
    assert!(PEER_FRAME_BYTES_MAX <= STREAM_WINDOW_BYTES, "a peer frame must fit into a stream window");
const _: () = assert!(
    ENTRY_BYTES_MAX <= UNCOMMITTED_BYTES_MAX,
    "the largest entry must fit into the uncommitted bytes"
);
const _: () =
    assert!(STORED_BATCH_BYTES_MAX <= PROTOCOL_PAYLOAD_BYTES_MAX, "a batch must fit into a request");
const _: () = assert!(BATCH_BYTES_CAP <= FETCH_BYTES_MAX, "a batch must fit into an answer");
const _: () = assert!(BATCH_BYTES_CAP < KAFKA_FRAME_BYTES_MAX, "a batch must fit into a Kafka request");
const _: () =
    assert!(PROTOCOL_FRAME_BYTES_MAX <= STREAM_WINDOW_BYTES, "a frame must fit into a stream window");
const _: () = assert!(
    RECORDS_MAX * RECORD_BYTES_MIN <= DECOMPRESSED_BYTES_MAX,
    "the largest number of records must fit when decompressed"
);
const _: () = assert!(
    BATCH_BYTES_CAP <= DECOMPRESSED_BYTES_MAX,
    "an uncompressed batch must fit the decompression limit"
);
