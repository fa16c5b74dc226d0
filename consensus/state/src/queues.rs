//! Work queues. The catalogue stores the share groups. A data group stores each queue beside its log.
//!
//! The leader of the log decides each change of a queue, and proposes the result. Apply refuses a change that was
//! decided for another revision of the queue.
//!
//! | file | content |
//! |---|---|
//! | `command`, `refusal` | [`QueueCommand`] and [`ShareChange`]; why one changed nothing |
//! | `share_groups` | settings and subscriptions of share groups |
//! | `queue` | one queue, and its encoding |
//! | `filters` | the filter of a share group, and what a queue has skipped |
//! | `state` | the queues of a data group, and the limits that they share |
//!
//! Not here: deliveries, timers and dead letters (the broker).

mod command;
mod filters;
mod queue;
mod refusal;
mod share_groups;
mod state;

pub use command::{
    CHANGED_MAX, COPIES, DEAD_LETTERS, DEAD_LETTERS_MAX, DeadLetter, Due, Failure, GROUP_SUBSCRIPTIONS_MAX,
    Holder, LETTERS_MAX, Letter, NEVER, Opening, Outbox, Progress, QueueChange, QueueCommand, QueueKey,
    REPORTS_MAX, RecordState, SHARE_GROUPS_MAX, SHARE_SETTINGS_MAX, SPANS_MAX, SUBSCRIPTIONS_MAX,
    ShareChange, Span, UNFINISHED_MAX, Unfinished, goal_sum,
};
pub use filters::{FILTERS_MAX, Filter, FilterHistory};
pub use queue::{Queue, REPORT_WEIGHT, RecordCounts, Weight};
pub use refusal::QueueRefusal;
pub use share_groups::{ShareGroup, ShareGroups, Subscription};
pub use state::{QUEUE_WEIGHT_MAX, Queues, SharedQueues};
