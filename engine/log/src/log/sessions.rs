//! Tracks which logs of an engine are open, and invalidates the handles of a log that was removed or
//! reopened.
//!
//! A log may have only one writer at a time. But readers and sync jobs may outlive their writer, and the
//! files of the log may have been replaced by then.
//!
//! So each opening of a log begins a session, which lasts until the log is removed or opened again. When a
//! session ends, its readers get an error, and never see the files of the next session. Only the latest
//! session of each log is kept here, and only while it has handles. No second thread can open a log that is
//! being opened.
//!
//! Each session has a unique number. Caches of its files use that number as part of their key.

use std::collections::BTreeMap;

use tidelog_wire::ids::{LogId, Partition};

use super::shared::SharedLog;
use crate::locks::atomic::{AtomicU64, Ordering};
use crate::locks::{Arc, Mutex, Weak, locked};

/// How the session of a log ended. All of its handles are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionEnd {
    /// The log was removed.
    Removed,
    /// The log was closed and opened again.
    Reopened,
}

/// State of the write access to a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WriteAccess {
    #[default]
    No,
    /// A thread is opening the log or moving its files.
    Reserved,
    /// The log has a writer.
    Open,
}

#[derive(Debug, Default)]
struct SessionState {
    taken: WriteAccess,
    /// Number of removals in progress. The log cannot be opened before they end.
    removers: u32,
    /// The latest session and its number.
    latest: Option<(u64, Weak<SharedLog>)>,
}

/// The logs that are open or still have readers.
#[derive(Debug, Default)]
pub(crate) struct LogSessions {
    logs: Mutex<BTreeMap<LogId, SessionState>>,
    openings: AtomicU64,
}

impl LogSessions {
    /// Returns a new session number.
    pub(crate) fn number(&self) -> u64 {
        self.openings.fetch_add(1, Ordering::SeqCst)
    }

    /// Reserves the log for a caller that is about to open it. Returns `None` if it is open or
    /// being opened.
    pub(crate) fn reserve(&self, log: LogId) -> Option<Reservation<'_>> {
        let mut logs = locked(&self.logs);
        let known = logs.entry(log).or_default();
        if known.taken != WriteAccess::No || known.removers > 0 {
            return None;
        }
        known.taken = WriteAccess::Reserved;
        Some(Reservation { sessions: self, log })
    }

    /// Prevents the log from being opened while the caller removes it. Returns `None` if it is just
    /// being opened, since its files are then in use.
    pub(crate) fn remove(&self, log: LogId) -> Option<Removal<'_>> {
        let mut logs = locked(&self.logs);
        let known = logs.entry(log).or_default();
        if known.taken == WriteAccess::Reserved {
            return None;
        }
        known.removers += 1;
        Some(Removal { sessions: self, log, latest: known.session() })
    }

    /// Registers the writer of a log that the caller has reserved. Ends the previous session.
    pub(crate) fn opened(&self, log: LogId, number: u64, session: &Arc<SharedLog>) {
        let latest = Some((number, Arc::downgrade(session)));
        let before =
            locked(&self.logs).insert(log, SessionState { taken: WriteAccess::Open, removers: 0, latest });
        debug_assert!(
            before.as_ref().is_none_or(|known| known.removers == 0),
            "no removal begins while log {log} is reserved"
        );
        debug_assert!(
            before.as_ref().is_some_and(|known| known.taken == WriteAccess::Reserved),
            "log {log} gets a writer only from the thread that has reserved it"
        );
        debug_assert!(
            before
                .as_ref()
                .and_then(|known| known.latest.as_ref())
                .is_none_or(|(earlier, _)| *earlier < number),
            "the session numbers of log {log} rise"
        );

        // Outside the lock: this may drop the last handle, which takes the lock.
        if let Some(before) = before.and_then(|known| known.session()) {
            before.end(SessionEnd::Reopened);
        }
    }

    /// Registers that the writer of a session was dropped. The log may be opened again.
    pub(crate) fn closed(&self, log: LogId, number: u64) {
        let mut logs = locked(&self.logs);
        let known = logs.get_mut(&log);
        if let Some(known) = known.filter(|known| known.latest.as_ref().is_some_and(|(of, _)| *of == number))
        {
            debug_assert_eq!(
                known.taken,
                WriteAccess::Open,
                "log {log} stays open as long as its writer exists"
            );
            known.taken = WriteAccess::No;
        }
    }

    /// Registers that the last handle of a session was dropped.
    pub(crate) fn left(&self, log: LogId) {
        forget_unused(&mut locked(&self.logs), log);
    }

    /// The latest session of a log, if it has any handle.
    pub(crate) fn latest(&self, log: LogId) -> Option<Arc<SharedLog>> {
        locked(&self.logs).get(&log).and_then(SessionState::session)
    }

    /// The latest session of each log that has any handle.
    pub(crate) fn all(&self) -> Vec<Arc<SharedLog>> {
        locked(&self.logs).values().filter_map(SessionState::session).collect()
    }

    /// Runs `work` if the session `number` has a writer, and prevents the log from being closed or removed
    /// meanwhile.
    pub(crate) fn while_open<T>(&self, log: LogId, number: u64, work: impl FnOnce() -> T) -> Option<T> {
        let logs = locked(&self.logs);
        let is_open = logs.get(&log).is_some_and(|known| {
            let is_latest = known.latest.as_ref().is_some_and(|(of, _)| *of == number);
            known.taken == WriteAccess::Open && known.removers == 0 && is_latest
        });
        let done = is_open.then(work);
        drop(logs);
        done
    }

    /// Runs `work` if the log is not open, and prevents it from being opened meanwhile. `work` is
    /// told whether no other log of the generation is open either, since they share a directory.
    pub(crate) fn unless_taken(&self, log: LogId, work: impl FnOnce(bool)) {
        let logs = locked(&self.logs);
        if logs.get(&log).is_none_or(|known| known.taken == WriteAccess::No) {
            let from_first = logs.range(LogId { partition: Partition(0), ..log }..);
            let mut same_generation = from_first.take_while(|(other, _)| other.generation == log.generation);
            work(same_generation.all(|(_, known)| known.taken == WriteAccess::No));
        }
        drop(logs);
    }
}

impl SessionState {
    fn session(&self) -> Option<Arc<SharedLog>> {
        self.latest.as_ref()?.1.upgrade()
    }
}

/// Reservation of a log that is being opened. If it is dropped before the log has a writer, the log
/// is free again.
#[derive(Debug)]
pub(crate) struct Reservation<'a> {
    sessions: &'a LogSessions,
    log: LogId,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut logs = locked(&self.sessions.logs);
        if let Some(known) = logs.get_mut(&self.log).filter(|known| known.taken == WriteAccess::Reserved) {
            known.taken = WriteAccess::No;
        }
        forget_unused(&mut logs, self.log);
    }
}

/// Guard of a removal. The log may be opened after it is dropped.
#[derive(Debug)]
pub(crate) struct Removal<'a> {
    sessions: &'a LogSessions,
    log: LogId,
    /// The latest session, if it has any handle.
    pub(crate) latest: Option<Arc<SharedLog>>,
}

impl Drop for Removal<'_> {
    fn drop(&mut self) {
        // Before the lock is taken: this may drop the last handle, which takes the lock.
        self.latest = None;
        let mut logs = locked(&self.sessions.logs);
        if let Some(known) = logs.get_mut(&self.log) {
            known.removers -= 1;
        }
        forget_unused(&mut logs, self.log);
    }
}

/// Removes the entry of a log that is not in use.
fn forget_unused(logs: &mut BTreeMap<LogId, SessionState>, log: LogId) {
    let unused = |known: &SessionState| {
        // Not upgraded: the lock is held, and dropping the last handle takes it.
        let has_handles = known.latest.as_ref().is_some_and(|(_, session)| session.strong_count() > 0);
        known.taken == WriteAccess::No && known.removers == 0 && !has_handles
    };
    if logs.get(&log).is_some_and(unused) {
        logs.remove(&log);
    }
}
