//! Commands and flags of `tidelog segment`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

/// The commands for segment files.
#[derive(Debug, Subcommand)]
pub(crate) enum Segment {
    /// Shows the identity, the checkpoints, and the logs with their segments.
    ///
    /// Reads headers and footers, and unsealed segments completely. It does not find damage within
    /// sealed segments: use `segment verify` for that.
    ///
    /// Example: tidelog segment inspect node-0/data
    Inspect(Paths),
    /// Reads all segments and lists each damaged range: file, bytes, offsets and reason.
    ///
    /// PATH is a data directory, its `logs` directory, the directory of one log
    /// (DATA/logs/GENERATION/PARTITION), a `.seg` file, or a copy of any of these. The command
    /// verifies every frame: its checksums, its position, its log, its offsets, and the chain,
    /// which is the running hash of the log. In a data directory the checkpoints show how far each
    /// log was synced. Below that point an invalid frame is damage. Above it, it is a torn tail: a
    /// crash may leave one, and the next start moves it to quarantine. The command does not read
    /// `DATA/raft`, which is verified at each start.
    ///
    /// It takes no lock and changes nothing, so it can run next to a node. What the node is writing
    /// at that moment looks like a torn tail.
    ///
    /// Output: one line per damaged range, `FILE: bytes A..B, offsets X..Y: why`. A range after the
    /// end of its file, or in a file that does not exist, is missing. Invalid frames below the log
    /// start are listed, but they are not damage, because nothing reads them any more.
    ///
    /// Only a checkpoint shows how far a replicated log was synced, and where a trimmed log starts.
    /// Without one, as in a copied log, a line `not judged: …` names the log and the damage that
    /// would not be found.
    ///
    /// Exit codes: 0 intact, 1 damaged, 2 wrong usage, 3 no damage found, but not everything could
    /// be verified.
    #[command(
        after_long_help = "Examples:\n  tidelog segment verify node-0/data\n  tidelog --json segment verify backup/logs/7/0 | jq .damage"
    )]
    Verify(Paths),
    /// Shows what every byte of a segment file belongs to.
    ///
    /// The labels are header, frames, padding (preallocated zeros), index, footer, torn tail,
    /// damage and foreign. Their lengths add up to the file size, which is in the last line.
    ///
    /// Exit codes: 0 no damage, 1 damage, 2 wrong usage.
    #[command(
        after_long_help = "Examples:\n  tidelog segment explain node-0/data/logs/7/0/00000000000000000000.seg\n  tidelog segment explain --frames SEGMENT | grep -v frames"
    )]
    Explain {
        /// Segment file, or a directory with segment files.
        #[arg(value_name = "PATH", value_hint = ValueHint::AnyPath)]
        path: PathBuf,
        /// Prints one line per frame instead of one per run of frames.
        #[arg(long)]
        frames: bool,
    },
    /// Prints the records of a log as JSON lines, and skips damaged ranges.
    ///
    /// Each line is {"log", "partition", "offset", "timestamp", "key", "value", "headers"}, as in
    /// `consume --json`. Bytes that are not UTF-8 are in "key_base64" or "value_base64". A missing
    /// key or value is null. All codecs are decompressed. If the log came from Kafka, the records of
    /// aborted transactions are printed too, and control records are not.
    ///
    /// Damaged ranges are printed to standard error, one line each as in `segment verify`, or with
    /// --json as {"damaged": {"file", "log", "bytes", "offsets", "why"}}. The exit code is then 1.
    /// With --max the command stops reading after the last requested record.
    #[command(
        after_long_help = "Examples:\n  tidelog segment dump node-0/data/logs/7/0 --from 1000 --max 10\n  tidelog segment dump copy.seg | jq -r .value"
    )]
    Dump(Dump),
    /// Finds the first difference between two copies of a log, with few reads.
    ///
    /// The chain is a running hash of the log. If a frame has the same chain in both copies, they
    /// are equal up to that frame. So the command finds the difference by bisection, without
    /// reading the copies completely. Damage is not a difference: verify both copies first.
    ///
    /// A and B are directories of one log, `.seg` files, or data directories. In data directories
    /// the command compares every log that both have.
    ///
    /// Exit codes: 0 equal as far as both reach, 1 different or not comparable, 2 wrong usage.
    ///
    /// Example: tidelog segment compare node-0/data/logs/7/0 node-1/data/logs/7/0
    Compare {
        /// First copy.
        #[arg(value_name = "A", value_hint = ValueHint::AnyPath)]
        one: PathBuf,
        /// Second copy.
        #[arg(value_name = "B", value_hint = ValueHint::AnyPath)]
        other: PathBuf,
    },
    /// Repairs a stopped data directory. Without --apply it only shows the plan.
    ///
    /// Without another copy it rebuilds segment headers, indexes and footers that the frames prove.
    /// It renames segments to their correct names, unless another file has that name or two
    /// segments have exchanged names.
    ///
    /// It moves torn tails and unexpected files to quarantine. It keeps and lists unexpected files
    /// with intact frames, unless a raft log has these records too, another file has their place,
    /// or their log is certain.
    ///
    /// With --from it fills damaged and missing ranges from another copy of the same log, such as
    /// another node's data directory or a backup. It uses a range only if the chain, the running
    /// hash of the log, proves that the bytes are the original ones. It never changes an intact
    /// frame.
    ///
    /// Before it overwrites or cuts anything, it copies the old bytes to the `quarantine` directory
    /// with a note, and prints the name of each copy. You can interrupt the repair and repeat it.
    /// After a complete repair it changes nothing more.
    ///
    /// It refuses while a process uses the data directory: stop the node first. It only reads the
    /// other copy.
    ///
    /// Exit codes: 0 no damage remains (without --apply: everything can be repaired), 1 damage
    /// remains, 2 wrong usage.
    #[command(
        after_long_help = "Examples:\n  tidelog segment repair node-0/data --from node-1/data\n  tidelog segment repair --apply node-0/data --from node-1/data"
    )]
    Repair(Repair),
}

#[derive(Debug, Args)]
pub(crate) struct Paths {
    /// Data directory, directory of a log, or segment file.
    #[arg(required = true, value_name = "PATH", value_hint = ValueHint::AnyPath)]
    pub(crate) paths: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Dump {
    /// Data directory, directory of a log, or segment file.
    #[arg(value_name = "PATH", value_hint = ValueHint::AnyPath)]
    pub(crate) path: PathBuf,
    /// First offset to print.
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    pub(crate) from: u64,
    /// Stops after this many records of each log.
    #[arg(long, value_name = "N")]
    pub(crate) max: Option<u64>,
    #[command(flatten)]
    pub(crate) keys: crate::master_keys::KeyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Repair {
    /// Data directory, directory of a log, or segment file to repair.
    #[arg(value_name = "PATH", value_hint = ValueHint::AnyPath)]
    pub(crate) path: PathBuf,
    /// Another copy of the same data, to fill damaged ranges from.
    #[arg(long, value_name = "COPY", value_hint = ValueHint::AnyPath)]
    pub(crate) from: Option<PathBuf>,
    /// Repairs the files. Without this flag the command only shows the plan.
    #[arg(long)]
    pub(crate) apply: bool,
}
