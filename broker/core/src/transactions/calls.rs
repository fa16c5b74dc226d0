//! The coordinator of a transaction (the raft group that decides it) and its participants (the raft groups
//! with its records and offsets) may have their leaders on different nodes. These are the calls and replies
//! between such leaders. A reply may be lost, so every call can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::transactions::{
    Decision, TRANSACTION_LOGS_MAX, Transaction, TransactionRefusal, TransactionScope,
};
use tidelog_wire::encode_enum;
use tidelog_wire::ids::{GroupId, LogId, NodeId, ProducerEpoch, ProducerId};

encode_enum! {
    /// The transaction protocol of a request. Its version selects it.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Protocol {
        /// The client adds partitions and consumer groups itself, and keeps its epoch from one transaction to the next.
        1 = Old,
        /// KIP-890: a write adds its partition or consumer group, and each end raises the epoch.
        2 = New,
    }
}

encode_enum! {
    /// A request to the leader of a raft group.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(super) enum Call {
        /// To the coordinator: which transaction includes these logs and consumer groups? The new protocol adds them.
        /// `confirms`: answer only after a read barrier.
        1 = Enter { id: String, producer: ProducerEpoch, protocol: Protocol, wanted: TransactionScope, confirms: bool },
        /// To a participant: carry out this decision. The coordinator expects it to have these logs.
        2 = Finish { decision: Decision, logs: BTreeSet<LogId> },
        /// To the coordinator: the timeout of this transaction has passed.
        3 = Overdue { id: String, number: u64 },
        /// To every coordinator: as `Overdue`, for the transaction of this producer. A recovery has lost its number.
        4 = Abandon(producer: ProducerId),
    }
}

encode_enum! {
    /// The answer to a [`Call`].
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(super) enum Reply {
        /// The transaction is open. It includes all wanted consumer groups, and all wanted logs but the `missing` ones.
        1 = Entered { transaction: Transaction, missing: BTreeSet<LogId>, aborted_in: BTreeSet<LogId> },
        /// The participant has applied the decision. It has given these of the logs to other raft groups,
        /// which may still need it.
        2 = Finished { moved: BTreeMap<LogId, GroupId> as map TRANSACTION_LOGS_MAX },
        /// The coordinator will send its decision.
        3 = Pending,
        /// The coordinator has ended the transaction in all participants, or does not know it.
        4 = Past,
        /// The call changed nothing.
        5 = Refused(refusal: TransactionRefusal),
        /// Repeat the call, at this node if there is one. It may have had its effect.
        6 = Retry(leader: Option<NodeId>),
    }
}
