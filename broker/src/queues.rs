//! Work queues: workers lock single records, and acknowledge each. `docs/applications/queues.md` has the design and the guarantees.
//!
//! ```text
//! WorkQueues --> takes --> leader of one queue --> draft       one round of decisions, in memory
//!  (requests)                 |        '--> letters            dead letters, as an idempotent producer
//!                             '--> raft group of the log       one entry for each round
//! ```
//!
//! 1. A *share group* subscribes to channel names. It has one *queue* for each of their logs, stored with that log.
//! 2. The log's leader runs one task for each queue in use. The task takes all requests that wait, decides them on its
//!    copy of the queue, and proposes the difference as one entry.
//! 3. It answers only after that entry is applied. Apply refuses an entry that was decided for another state. So an
//!    acknowledgement is durable when it is confirmed, and a deposed leader delivers nothing.
//!
//! Only timers, sessions, reservations, members and caches are in memory.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the entry for clients: permissions, and where a queue is |
//! | `takes`, `workers` | a request for records from many logs; who holds their locks |
//! | `workers::reservations` | how the nodes keep a last attempt alone at a client of several of them |
//! | `groups`, `members`, `settings` | share groups: what operators change; Kafka's heartbeats; their settings |
//! | `subscriptions` | how queues are opened, and how a coordinator reaches their leaders |
//! | `states` | what operators see of a queue |
//! | `leader`, `jobs`, `table` | the task of one queue; what it gets; the tasks of a node |
//! | `draft`, `delays`, `keys` | its decisions, without I/O: locks and failures; delayed records; order per key |
//! | `pages`, `ahead`, `parcel` | how it reads records; how it reads delayed ones early; how it packs them for a worker |
//! | `space` | how much a queue may store beside those of other tenants |
//! | `letters` | dead letters |
//! | `timers` | starts the tasks that no client needs, and deletes the queues of deleted groups |
//!
//! Not here: the replicated state (`tidelog_state::queues`), and Kafka's share sessions (`tidelog-frontends`).

mod ahead;
mod delays;
mod draft;
mod groups;
mod jobs;
mod keys;
mod leader;
mod letters;
pub(crate) mod members;
mod pages;
mod parcel;
mod requests;
mod settings;
mod space;
mod states;
mod subscriptions;
pub(crate) mod table;
mod takes;
pub(crate) mod timers;
mod workers;

pub use parcel::Parcel;
pub use requests::{PendingAcknowledgements, WorkQueues};
pub(crate) use settings::DEAD_LETTERS;
pub(crate) use states::QueueState;
pub use takes::{TakeLimits, TakenRecords};
pub use workers::Worker;
