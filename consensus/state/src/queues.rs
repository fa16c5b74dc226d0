//! Work queues: workers lock and acknowledge single records, as in
//! [KIP-932](https://cwiki.apache.org/confluence/display/KAFKA/KIP-932%3A+Queues+for+Kafka).
//!
//! A lock or an acknowledgement must survive a failover, or two workers would get the same job. So the state
//! of a queue is replicated. A *share group* is a set of workers, and a *queue* is its state for one
//! partition log. The catalogue (the cluster's metadata) stores the share groups, and the raft group of a log
//! stores its queues.
//!
//! A delivery depends on records, settings and the clock, which apply must not use. So the leader of the log
//! decides each change of a queue, and proposes the result. Apply refuses a change that was decided for an
//! earlier state of the queue.
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal` | [`QueueCommand`] and [`ShareChange`]; why a command was refused |
//! | `share_groups` | settings and subscriptions of share groups |
//! | `queue` | one queue, and its encoding |
//! | `filters` | the header filter of a share group, and which records a queue has skipped |
//! | `state` | the queues of a raft group, and the limits that they share |
//!
//! Not here: deliveries, timers, and writing the notices of given-up records (the broker).

mod command;
mod filters;
mod queue;
mod refusal;
mod share_groups;
mod state;

pub use command::{
    CHANGED_MAX, COPIES, DEAD_LETTERS, DEAD_LETTERS_MAX, DeadLetter, DueRecord, Failure,
    GROUP_SUBSCRIPTIONS_MAX, Holder, LETTERS_MAX, Letter, NEVER, Outbox, Progress, QueueChange, QueueCommand,
    QueueKey, QueueOpening, REPORTS_MAX, RecordState, SHARE_GROUPS_MAX, SHARE_SETTINGS_MAX, SPANS_MAX,
    SUBSCRIPTIONS_MAX, ShareChange, Span, UNFINISHED_MAX, UnfinishedRecord, goal_sum,
};
pub use filters::{FILTERS_MAX, Filter, FilterHistory};
pub use queue::{Queue, REPORT_WEIGHT, RecordCounts, Weight};
pub use refusal::QueueRefusal;
pub use share_groups::{ShareGroup, ShareGroups, Subscription};
pub use state::{QUEUE_WEIGHT_MAX, Queues, SharedQueues};
