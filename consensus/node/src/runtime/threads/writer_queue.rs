//! The queue of the log writer. If the log writer woke at the first input, it would sync before the other
//! inputs have arrived.
//!
//! Sending on a channel wakes the thread that receives from it. So inputs and wake-ups have separate
//! channels. The core sends all inputs of a pass, and then one wake-up. So one sync covers the pass. The
//! wake-up follows the messages to followers, unless the pass also has committed entries to apply.
//!
//! Wake-ups use the channel of the standard library, whose receiver sleeps at once. The receiver of
//! `crossbeam` first yields its processor, and on a busy machine it then misses the wake-up by up to 2 ms.
//!
//! Not here: what the log writer writes (`super::writer`).

use std::sync::{Arc, mpsc};

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::{Mutex, MutexGuard};
use tidelog_consensus::core::PersistTask;
use tidelog_consensus::raft_log::GroupWrite;
use tokio::sync::oneshot;

/// Sends inputs to the log writer. The core limits the bytes of entries that are not durable.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct WriterSender {
    inputs: Sender<WriterInput>,
    wakes: mpsc::SyncSender<()>,
}

impl WriterSender {
    /// The two ends of the log writer's queue.
    pub(in crate::runtime) fn new() -> (Self, WriterInputs) {
        let (inputs, inputs_received) = unbounded();
        let (wakes, wakes_received) = mpsc::sync_channel(1);
        let wakes_received = Arc::new(Mutex::new(wakes_received));
        (Self { inputs, wakes }, WriterInputs { inputs: inputs_received, wakes: wakes_received })
    }

    /// Queues `input` without waking the log writer: call [`WriterSender::wake`] afterwards. Drops `input`
    /// if the log writer has ended.
    pub(in crate::runtime) fn put(&self, input: WriterInput) {
        self.inputs.send(input).unwrap_or_default();
    }

    /// Wakes the log writer for all queued inputs.
    pub(in crate::runtime) fn wake(&self) {
        // If the channel is full, the log writer has yet to receive an earlier wake-up. It will then
        // take these inputs too.
        self.wakes.try_send(()).unwrap_or_default();
    }
}

/// The log writer's end of its queue.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct WriterInputs {
    pub(super) inputs: Receiver<WriterInput>,
    wakes: Arc<Mutex<mpsc::Receiver<()>>>,
}

impl WriterInputs {
    pub(super) fn wakes(&self) -> MutexGuard<'_, mpsc::Receiver<()>> {
        self.wakes.lock()
    }

    /// Takes the wake-up that waits for the log writer, if there is one.
    #[cfg(test)]
    pub(super) fn is_woken(&self) -> bool {
        self.wakes().try_recv().is_ok()
    }
}

/// An input of the log writer.
pub(in crate::runtime) enum WriterInput {
    /// A persist of the core.
    Persist(PersistTask),
    /// A write of the runtime for a group without a running replica, with a request for an answer.
    Note(GroupWrite, oneshot::Sender<()>),
}
