//! The runtime: the threads and tasks that execute what the raft core decides.
//!
//! The raft core does no I/O. The runtime writes, sends and applies for the core, on separate threads, so
//! that a slow disk or peer never delays a heartbeat.
//!
//! | folder, file | content |
//! |---|---|
//! | `start`, `stop` | starts a node from its data directory, and stops it |
//! | `founding` | whether empty nodes begin a cluster or join one |
//! | `handle` | the API of a running node, for all other code |
//! | `threads` | the threads, and the queues between them |
//! | `cluster` | the node as a member: registration, its replicas and raft groups, readiness |
//! | `replicas` | starts, restarts, repairs and removes replicas |
//! | `snapshots` | sends and receives the data of replicas |
//! | `events` | sends what the node has seen to the list of events |
//! | `archive_link` | passes requests for backups from the handle to maintenance, and the state of the archive back |
//! | `config`, `executor` | what the caller provides: settings and a clock; threads and tasks |
//! | `full_disks`, `disk_forecast` | full disks, and when a disk will be full |
//! | `fatal` | errors after which the process must end |
//!
//! ```text
//!  clients ─submit─► queue of the core ──persist──► log writer ──Persisted──┐
//!  peers ──message─►  (raft_thread)  ◄──────────────────────────────────────┤
//!                     │   │  └──apply──► apply queue ──Applied──────────────┘
//!                     │   └──messages──► transport   └─checkpoint─► checkpointer
//!                     └── answers, statuses
//! ```
//!
//! - The **core** (`raft_thread`) runs on the thread that brings it an input (`combining_queue`), and on its
//!   own thread at each tick. It never waits for a disk, a peer or another thread, so none of them delays
//!   heartbeats. It sends messages while the log writer writes.
//! - The **log writer** (`writer`) combines everything that waits into one batch with one sync. It writes the
//!   votes last.
//! - **Apply** (`apply_queue`, `apply_thread`) writes committed batches to segments, without a sync, and
//!   sends proposers their outcomes. The thread that learns of a commit applies small batches itself. The
//!   apply thread applies the rest.
//! - The **log reader** (`log_reader`) reads the entries that a lagging follower needs and that are no longer
//!   in memory.
//! - The **checkpointer** (`checkpointer`) syncs segments, writes checkpoints and compacts the raft log.
//!
//! A start (`start`) recovers in this order: engine, raft log, votes, unfinished snapshot installations,
//! checkpoints and state machines, raft core. A replica that may have lost votes or entries does not start,
//! and its status has the reason. The other replicas start, unless the whole raft log is lost or the cluster
//! has removed or replaced this data directory. After an error that leaves the durable state unknown, the
//! process ends (`fatal`).
//!
//! The tasks of `cluster` run beside the threads. `register` keeps the node registered in the catalogue (the
//! cluster's replicated metadata). `membership` brings the actual state to the intended state: it starts and
//! stops replicas (`replicas`), changes the members of groups, and reports them. Requests to the leader of
//! the meta group (the raft group that replicates the catalogue) go through `meta_requests`. `confirmation`
//! finds out whether the node is cut off from its cluster, so that its catalogue may be outdated.
//!
//! The caller of `Node::start` chooses what runs its tasks and threads (`executor`).
//!
//! Not here: consensus itself (`tidelog_consensus::core`), the meaning of entries (`tidelog_state::machine`),
//! connections between nodes (`tidelog_consensus::transport`), and retention, compaction, archiving and
//! regular scrubs (`crate::maintenance`).

mod archive_link;
mod cluster;
mod config;
mod disk_forecast;
mod events;
mod executor;
mod fatal;
mod founding;
mod full_disks;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod handle;
mod observer;
#[cfg(test)]
mod one_log;
#[cfg(test)]
mod one_node;
mod replicas;
mod snapshots;
mod start;
mod stop;
#[cfg(test)]
mod tests;
mod threads;

pub(crate) use archive_link::{ABANDONED_AFTER, ArchiveContents, ArchiveLink, BackupRequest, InBackup};
pub use cluster::cluster_time::rule::{CLOCK_TOLERANCE_MS, OtherTime, TimeDoubt};
pub use cluster::confirmation::{ApplyHangs, Confirmation};
pub use cluster::member_state::{BrokerService, Readiness};
pub use cluster::membership::directory;
pub use cluster::replacement::OtherDirectory;
pub use config::{
    Addresses, ArchiveConfig, BackupSchedule, DiscardedState, DiskFullPolicy, NodeConfig, NodeTuning,
    ParallelApply, Reformat, ScrubPace, Start, StartError, WriteBuffers,
};
pub use executor::watchdog::failures::{BATCH_COMPACTION, note_attempt};
pub use executor::watchdog::{Pace, Stall, StallCause, Watchdog};
pub use executor::{Executor, Job, NextStep, NodeThread, TimedOut, TokioExecutor};
pub use fatal::FatalHook;
pub use founding::{FoundingDelay, FoundingError, FoundingPlan};
pub use handle::NodeHandle;
pub use handle::archive_change::UnfitArchive;
pub use handle::archived_keys::{ArchivedKeys, BackupKeys};
pub(crate) use handle::archived_keys::{keys_in, unlisted_keys};
pub use handle::letters::CheckedLetters;
pub use handle::proposals::{Admission, Proposals};
pub(crate) use handle::removable::{Holds, RemovalBound, Remover};
pub use observer::Observer;
pub(crate) use replicas::beginning::StoredGroup;
pub(crate) use replicas::error::ReplicaError;
pub(crate) use replicas::scrubbing::new_damage;
pub(crate) use start::start;
pub use threads::checkpoint_pace::CheckpointPace;
pub use threads::waiters::{APPENDS_ASSURED, Reservation};
pub use tidelog_engine::directory::{Clock, SystemClock};

pub use crate::placement::BalancePace;
