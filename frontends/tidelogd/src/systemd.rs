//! Tells systemd what the node does, if systemd has started it with `Type=notify`.
//!
//! | phase | messages, once a second |
//! |---|---|
//! | starts or recovers | more time, so that no timeout ends a long recovery |
//! | has recovered; it may wait for other machines | ready; alive only if the raft core has processed a tick since the last look |
//! | stops | stopping, more time; `stop_seconds` limits the stop |
//!
//! "Ready" means that this machine has done its part. It does not depend on other machines: otherwise `systemctl start`
//! on the first of three would block the operator who is about to start the second. The status line says whether the
//! node is ready for its cluster, as `/readyz` does.
//!
//! "Alive" comes from a task on the threads that serve clients, so it ends if they or the raft core hang. The core
//! ticks without a majority, and does not wait for writes. So the watchdog ends no node for faults that a restart
//! cannot heal.
//!
//! A thread of its own writes the messages, because a write blocks while systemd does not read.
//!
//! Not here: the unit (`packaging/tidelog.service`).

use std::time::Duration;

use futures_util::FutureExt as _;
use sd_notify::NotifyState;
use tidelog_broker::{Readiness, Stage};
use tidelog_server::{Phase, ServerError};
use tokio::sync::{mpsc, watch};

/// Time between two messages for the watchdog.
const PULSE: Duration = Duration::from_secs(1);
/// Time between two looks at the readiness of a node that is ready. A look asks the leaders of its groups.
const LOOK_WHEN_READY: Duration = Duration::from_secs(10);
/// The time that each request for more time asks for, in microseconds.
const MORE_TIME_US: u32 = 60_000_000;
/// Most messages that wait for the thread.
const QUEUED_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Message {
    Ready,
    Alive,
    MoreTime,
    Stopping,
    Status(String),
}

/// systemd did not get a message.
#[derive(Debug, thiserror::Error)]
#[error(
    "E2291 cannot write to the socket in NOTIFY_SOCKET: {0}; systemd may end this node after a timeout: allow AF_UNIX \
     in the unit, or unset the variable"
)]
struct NotifyError(std::io::Error);

/// Begins to report the phases of the node. Without systemd it does nothing. Needs a tokio runtime.
#[expect(clippy::disallowed_methods, reason = "systemd passes its socket in this variable")]
pub(crate) fn report(phase: watch::Receiver<Phase>) -> Result<(), ServerError> {
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let thread = std::thread::Builder::new().name("systemd".to_owned()).spawn(move || write(queued));
        thread.map_err(|source| ServerError::System { action: "start the thread for systemd", source })?;
        tokio::spawn(pulse(phase.clone(), queue.clone()).boxed());
        tokio::spawn(describe(phase, queue).boxed());
    }
    Ok(())
}

/// Writes the messages to the socket. Logs only the first of a series of failures.
fn write(mut queued: mpsc::Receiver<Message>) {
    let mut has_failed = false;
    while let Some(message) = queued.blocking_recv() {
        let state = match &message {
            Message::Ready => NotifyState::Ready,
            Message::Alive => NotifyState::Watchdog,
            Message::MoreTime => NotifyState::ExtendTimeoutUsec(MORE_TIME_US),
            Message::Stopping => NotifyState::Stopping,
            Message::Status(text) => NotifyState::Status(text),
        };

        let failure = sd_notify::notify(&[state]).err().map(NotifyError);
        if let Some(failure) = failure.as_ref().filter(|_| !has_failed) {
            tracing::warn!("{failure}");
        }
        has_failed = failure.is_some();
    }
}

/// The table at the top of this file.
#[derive(Debug, Default)]
struct Pulse {
    has_said_ready: bool,
    /// The ticks of the raft core at the last look.
    ticks: Option<u64>,
}

impl Pulse {
    fn next(&mut self, phase: &Phase) -> Vec<Message> {
        if !matches!(phase, Phase::Running { .. }) {
            self.ticks = None;
        }

        let ticks = match phase {
            // The watchdog runs already if the node rejoins its cluster within this process.
            Phase::Starting | Phase::Recovering(_) => return vec![Message::MoreTime, Message::Alive],
            Phase::Stopping | Phase::Stopped => return vec![Message::Stopping, Message::MoreTime],
            Phase::Running { broker, .. } => broker.upgrade().map(|broker| broker.metrics().ticks.get()),
        };
        self.running(ticks)
    }

    /// The messages of a running node whose core has processed so many `ticks`.
    fn running(&mut self, ticks: Option<u64>) -> Vec<Message> {
        let is_alive = std::mem::replace(&mut self.ticks, ticks) != ticks;
        let is_new = !std::mem::replace(&mut self.has_said_ready, true);
        is_new.then_some(Message::Ready).into_iter().chain(is_alive.then_some(Message::Alive)).collect()
    }
}

async fn pulse(mut phase: watch::Receiver<Phase>, queue: mpsc::Sender<Message>) {
    let mut pulse = Pulse::default();
    loop {
        let messages = pulse.next(&phase.borrow_and_update());
        for message in messages {
            if queue.send(message).await.is_err() {
                return;
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(PULSE, phase.changed()).await {
            return;
        }
    }
}

/// Keeps the status line current. It is a task of its own, because it waits for other nodes.
async fn describe(mut phase: watch::Receiver<Phase>, queue: mpsc::Sender<Message>) {
    let mut shown = String::new();
    loop {
        let now = phase.borrow_and_update().clone();
        let look = async {
            let (text, pause) = status(now).await;
            if text != shown && queue.send(Message::Status(text.clone())).await.is_ok() {
                shown = text;
            }
            tokio::time::sleep(pause).await;
        };
        tokio::select! {
            changed = phase.changed() => if changed.is_err() {
                return;
            },
            () = Box::pin(look) => {}
        }
    }
}

/// The status line, and the time until the next look.
async fn status(phase: Phase) -> (String, Duration) {
    let text = match phase {
        Phase::Starting => "starting",
        Phase::Stopping | Phase::Stopped => "stopping",
        Phase::Recovering(broker) | Phase::Running { broker, .. } => match broker.upgrade() {
            Some(broker) => {
                let readiness = broker.cluster().readiness().await;
                return (summary(&readiness), if readiness.ready { LOOK_WHEN_READY } else { PULSE });
            }
            None => "stopping",
        },
    };
    (text.to_owned(), PULSE)
}

fn summary(readiness: &Readiness) -> String {
    let Readiness { groups, groups_with_leader, replicas_ready, replicas_wanted, recovery, .. } = readiness;
    if let Some(because) = readiness.unregistered_because.as_ref().filter(|_| !readiness.registered) {
        // A line break would begin another message.
        return format!("not ready: {}", because.replace('\n', " "));
    }
    match readiness.stage {
        Stage::Recovering if recovery.groups == 0 => "recovering or joining".to_owned(),
        Stage::Recovering => format!(
            "recovering: {} of {} groups, {} of {} logs",
            recovery.groups_done, recovery.groups, recovery.logs_done, recovery.logs
        ),
        Stage::Joining => format!(
            "not ready: {groups_with_leader} of {groups} groups have a leader, {replicas_ready} of {replicas_wanted} \
             replicas are current; see `tidelog doctor`"
        ),
        Stage::Serving => "ready".to_owned(),
        Stage::Stopping => "stopping".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::Message::{Alive, MoreTime, Ready, Stopping};
    use super::*;

    #[test]
    fn a_recovery_gets_more_time_and_a_core_without_ticks_does_not_report_to_the_watchdog() {
        let mut pulse = Pulse::default();
        assert_eq!(pulse.next(&Phase::Recovering(std::sync::Weak::new())), [MoreTime, Alive]);
        assert_eq!(pulse.running(Some(0)), [Ready, Alive]);

        assert_eq!(pulse.running(Some(0)), [], "the core hangs");
        assert_eq!(pulse.running(Some(0)), []);
        assert_eq!(pulse.running(Some(1)), [Alive]);
        assert_eq!(pulse.next(&Phase::Stopping), [Stopping, MoreTime]);
    }
}
