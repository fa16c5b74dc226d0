//! Transactions cause many small calls between nodes, but a node may have only a few RPCs open to a peer. So
//! this module sends many calls in one RPC.
//!
//! Calls wait while all RPCs are in use, and the next RPC takes all waiting calls. An idle node sends a call
//! at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::groups::OpaqueBytes;
use tidelog_wire::fields::{Field as _, FieldWriter};
use tidelog_wire::ids::{GroupId, NodeId};
use tokio::sync::oneshot;

use super::calls::{Call, Reply};

/// The first byte of these RPCs. That of a forwarded request is 0 or 1.
pub(crate) const FIRST_BYTE: u8 = 2;
/// Most open RPCs to one node.
const OPEN_MAX: usize = 3;
/// Most calls in one RPC. Further ones join only while it has less than [`RPC_BYTES`].
const CALLS_MAX: usize = 256;
const RPC_BYTES: usize = 512 << 10;
/// Most calls that wait for one node.
const WAITING_MAX: usize = 4096;

/// The calls that wait for other nodes. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Peers(Arc<Mutex<BTreeMap<NodeId, Queue>>>);

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<(Bytes, oneshot::Sender<Reply>)>,
    /// Number of tasks that send.
    open: usize,
}

impl Peers {
    /// Sends `call` for `group` to the node `to`, once.
    pub(super) async fn send(&self, node: &NodeHandle, to: NodeId, group: GroupId, call: &Call) -> Reply {
        let (sender, receiver) = oneshot::channel();
        let mut bytes = FieldWriter::new();
        bytes.put(&group).put(call);

        let needs_task = {
            let mut queues = self.0.lock();
            let queue = queues.entry(to).or_default();
            if queue.waiting.len() >= WAITING_MAX {
                return Reply::Retry(None);
            }
            queue.waiting.push_back((bytes.into_bytes().into(), sender));
            let needs_task = queue.open < OPEN_MAX;
            queue.open += usize::from(needs_task);
            needs_task
        };

        if needs_task {
            node.executor().spawn(Box::pin(self.clone().drain(node.clone(), to)));
        }
        receiver.await.unwrap_or(Reply::Retry(None))
    }

    async fn drain(self, node: NodeHandle, to: NodeId) {
        while let Some((calls, senders)) = self.take(to) {
            let mut request = FieldWriter::new();
            request.put(&FIRST_BYTE).put(&calls);
            let answer = node.ask_broker(to, request.into_bytes().into()).await.unwrap_or_default();
            // A caller without a reply repeats its call.
            for (sender, reply) in
                senders.into_iter().zip(Vec::<Reply>::from_bytes(&answer).unwrap_or_default())
            {
                drop(sender.send(reply));
            }
        }
    }

    /// The calls of the next RPC. Without any, the task ends.
    fn take(&self, to: NodeId) -> Option<(Vec<OpaqueBytes>, Vec<oneshot::Sender<Reply>>)> {
        let mut queues = self.0.lock();
        let queue = queues.entry(to).or_default();
        let mut calls = Vec::new();
        let mut senders = Vec::new();
        let mut bytes = 0;

        while calls.len() < CALLS_MAX
            && bytes < RPC_BYTES
            && let Some((call, sender)) = queue.waiting.pop_front()
        {
            if !sender.is_closed() {
                bytes += call.len();
                calls.push(OpaqueBytes(call));
                senders.push(sender);
            }
        }

        queue.open -= usize::from(calls.is_empty());
        (!calls.is_empty()).then_some((calls, senders))
    }
}

/// The calls in an RPC. `None` if one is malformed.
pub(super) fn decode(request: &[u8]) -> Option<Vec<(GroupId, Call)>> {
    let (_, calls) = <(u8, Vec<OpaqueBytes>)>::from_bytes(request).ok()?;
    calls.iter().map(|call| <(GroupId, Call)>::from_bytes(&call.0).ok()).collect()
}

#[cfg(test)]
mod tests {
    use tidelog_state::transactions::{Decision, Transaction, TransactionRefusal, TransactionScope};
    use tidelog_wire::ids::{Generation, LogId, Partition, ProducerEpoch, ProducerId, TimestampMs};
    use tidelog_wire::records::TransactionEnd;

    use super::super::calls::Protocol;
    use super::*;

    const PRODUCER: ProducerEpoch = ProducerEpoch { id: ProducerId(3), epoch: 4 };

    const fn log(partition: u32) -> LogId {
        LogId { generation: Generation(7), partition: Partition(partition) }
    }

    #[test]
    fn version_2_bytes_of_calls_never_change() {
        let enter = |protocol, confirms| {
            let logs = [(log(1), GroupId(5))].into();
            let consumers = [("billing".to_owned(), GroupId(6))].into();
            let wanted = TransactionScope { logs, consumers };
            Call::Enter { id: "shop".to_owned(), producer: PRODUCER, protocol, wanted, confirms }
        };
        let finish = |end| {
            let time = TimestampMs(9);
            let decision = Decision { coordinator: GroupId(2), number: 8, producer: PRODUCER.id, end, time };
            Call::Finish { decision, logs: [log(1), log(2)].into() }
        };
        let calls = [
            enter(Protocol::Old, true),
            enter(Protocol::New, false),
            finish(TransactionEnd::Aborted),
            finish(TransactionEnd::Committed),
            Call::Overdue { id: "shop".to_owned(), number: 8 },
            Call::Abandon(PRODUCER.id),
        ];

        // The sender needs a running node. So the test builds the RPC, and the decoder of the receiver checks it.
        let calls = calls.map(|call| (GroupId(1), call)).to_vec();
        let encoded: Vec<_> = calls.iter().map(|call| OpaqueBytes(call.to_bytes())).collect();
        let bytes = (FIRST_BYTE, encoded).to_bytes().to_vec();
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-transaction-calls.bin"));
        assert_eq!(decode(&bytes), Some(calls));
    }

    #[test]
    fn version_2_bytes_of_replies_never_change() {
        let transaction = Transaction {
            id: "shop".to_owned(),
            producer: PRODUCER,
            coordinator: GroupId(2),
            number: 8,
            timeout_ms: 60_000,
            opened: TimestampMs(9),
        };
        let replies = vec![
            Reply::Entered { transaction, missing: [log(1)].into(), aborted_in: [log(2)].into() },
            Reply::Finished { moved: [(log(1), GroupId(5))].into() },
            Reply::Pending,
            Reply::Past,
            Reply::Refused(TransactionRefusal::Fenced),
            Reply::Retry(None),
            Reply::Retry(Some(NodeId(6))),
        ];

        let bytes = replies.to_bytes().to_vec();
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-transaction-replies.bin"));
        assert_eq!(Vec::<Reply>::from_bytes(&bytes), Ok(replies));
    }
}
