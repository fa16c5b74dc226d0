//! The echoes that this node has sent and that have not come back yet.
//!
//! Not here: their messages (`super::echo`).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tidelog_wire::ids::NodeId;
use tokio::sync::oneshot;

/// Limit of open echoes of one node.
const UNDER_WAY_MAX: usize = 64;

/// The open echoes of this node.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    next: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<()>)>,
}

/// An open echo. Dropping it cancels the wait.
pub(super) struct Waiting<'a> {
    echoes: &'a Echoes,
    pub(super) number: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.echoes.locked().waiting.remove(&self.number);
    }
}

impl Echoes {
    fn locked(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self, to: NodeId) -> Option<(Waiting<'_>, oneshot::Receiver<()>)> {
        let mut state = self.locked();
        if state.waiting.len() >= UNDER_WAY_MAX {
            return None;
        }
        let (tell, told) = oneshot::channel();
        let number = state.next;
        state.next = state.next.wrapping_add(1);
        state.waiting.insert(number, (to, tell));
        Some((Waiting { echoes: self, number }, told))
    }

    pub(super) fn answered(&self, from: NodeId, number: u64) {
        let mut state = self.locked();
        if state.waiting.get(&number).is_some_and(|(to, _)| *to == from)
            && let Some((_, tell)) = state.waiting.remove(&number)
        {
            // The caller may have stopped waiting.
            tell.send(()).unwrap_or_default();
        }
    }
}
