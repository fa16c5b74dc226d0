//! Operators need one list of what has happened in the cluster. This module sends the events of this node to
//! that list, which is in the catalogue (the cluster's replicated metadata).
//!
//! 1. Any code notes an event. The note waits in the [`outbox`], so the caller never waits.
//! 2. One task sends the oldest notes to the meta group (the raft group that replicates the catalogue), and
//!    repeats that until they are applied. The catalogue knows the notes by their numbers, so no note counts
//!    twice.
//! 3. The [`lookout`] notes the events that no other code sees: new leaders, missing members, and finished
//!    transfers.
//!
//! Nothing is sent while nothing happens, and a recorded note causes no further note. So an idle cluster
//! stays idle.
//!
//! The outbox is in memory: a crash loses the notes in it. The note that an unsafe recovery may have lost
//! records must survive a crash. So it is in a file until the catalogue has it (`crate::unsafe_recovery`).
//!
//! Not here: the list, and the events of changes of the catalogue (`tidelog_state::cluster::events`).

pub(super) mod lookout;
pub(super) mod outbox;

use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_messages::protocol::EventKind;
use tidelog_state::cluster::events::{Cause, Note, Sender, Topic, actor_name, one_line, quoted};
use tidelog_state::command::MetaCommand;
use tidelog_state::outcome::Outcome;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::LogId;
use tokio::sync::watch;

use super::cluster::confirmation::Confirmation;
use super::handle::NodeHandle;
use crate::runtime::executor::watchdog::failures::note_attempt;
use crate::unsafe_recovery::unreported;

/// First and longest pause after a failed attempt.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

impl NodeHandle {
    /// Adds an event to the cluster's list, as soon as the meta group has a majority. Never waits. `actor` is the
    /// principal who caused it.
    pub fn note_event(&self, kind: EventKind, actor: Option<String>, text: impl Into<String>) {
        self.note(Topic::Event { kind, actor: actor_name(actor) }, &text.into());
    }

    /// As [`NodeHandle::note_event`], with the address of the client if `cause` has one.
    pub fn note_request(&self, kind: EventKind, cause: Cause, text: &str) {
        self.note(topic_of(kind, cause), text);
    }

    /// As [`NodeHandle::note_request`], for the record of a change. The result is `true` once the catalogue has it, and `false` at
    /// once if too many wait. The record is sent also if the result is dropped.
    pub fn record_change(
        &self,
        kind: EventKind,
        cause: Cause,
        text: &str,
    ) -> impl Future<Output = bool> + use<'_> {
        let outbox = &self.shared.outbox;
        let number = outbox.push_record(Note::new(self.append_time(), topic_of(kind, cause), text));
        async move {
            let Some(number) = number else { return false };
            outbox.sent(number).await;
            true
        }
    }

    /// The number of changes that the audit log may lack: in the catalogue, or on their way from this node to it.
    #[must_use]
    pub fn waiting_changes(&self) -> usize {
        self.catalogue().waiting_change_count() + self.shared.outbox.count()
    }

    /// The actor of each of the [`NodeHandle::waiting_changes`] that has one.
    #[must_use]
    pub fn waiting_actors(&self) -> Vec<String> {
        let catalogue = self.catalogue();
        let in_catalogue = catalogue.waiting_changes().filter_map(|change| change.event.actor.clone());
        in_catalogue.chain(self.shared.outbox.actors()).collect()
    }

    /// Records that acknowledged records of `logs` are gone, or may be. Never waits. The same `key` is recorded once,
    /// also after an operator has acknowledged its loss. It must be one line of at most 255 bytes.
    pub fn note_loss(&self, key: impl Into<String>, text: impl Into<String>, logs: Vec<LogId>) {
        let key = one_line(&key.into(), TEXT_BYTES_MAX);
        let catalogue = self.catalogue();
        if !catalogue.knows_loss(&key) {
            self.note(Topic::Loss { key, affected: catalogue.affected(logs) }, &text.into());
        }
    }

    /// The losses of unsafe recoveries on this node. The list is empty until the node has read the file `losses`.
    /// A loss leaves the list after this node's catalogue has it, so read this list before the catalogue.
    #[must_use]
    pub fn unrecorded_recoveries(&self) -> Vec<Note> {
        self.shared.unrecorded_recoveries.lock().clone()
    }

    pub(crate) fn note(&self, topic: Topic, text: &str) {
        self.shared.outbox.push(Note::new(self.append_time(), topic, text));
    }

    /// The cause of a change that `actor` asks this node for now. See [`MetaCommand::caused_by`].
    #[must_use]
    pub fn cause(&self, actor: Option<String>) -> Cause {
        let node = self.identity().node;
        let time = self.append_time();
        Cause { node, time, actor: actor_name(actor), reason: None, address: None }
    }

    /// Watches the number of the newest event. [`NodeHandle::catalogue`] has that event by then.
    #[must_use]
    pub fn watch_events(&self) -> watch::Receiver<u64> {
        self.shared.published.last_event.subscribe()
    }

    /// ``partition 3 of channel `orders` ``, for the text of an event.
    #[must_use]
    pub fn describe_log(&self, log: LogId) -> String {
        match self.catalogue().name_of(log.generation) {
            Some(name) => format!("partition {} of channel {}", log.partition, quoted(name)),
            None => format!("{log:#}"),
        }
    }

    /// The name of the channel of `log`, for the field `channel` of a line in the node's output. `None` if the
    /// catalogue of this node does not know the channel.
    #[must_use]
    pub fn channel_name(&self, log: LogId) -> Option<String> {
        self.catalogue().name_of(log.generation).map(str::to_owned)
    }

    /// Call it before the node registers.
    pub(super) fn note_start(&self, release: &str) {
        let identity = self.identity();
        let catalogue = self.catalogue();
        let is_known =
            catalogue.member(identity.node).is_some_and(|known| known.incarnation == identity.incarnation);
        let verb =
            if self.shared.joined && !is_known { "joined with a new data directory" } else { "started" };
        self.note_event(EventKind::Member, None, format!("node {} {verb}, release {release}", identity.node));
    }

    /// Completes once the catalogue has all notes, unless the node seems to have no majority. The caller limits the time.
    pub(super) async fn note_stop(&self) {
        if !self.shared.published.is_stopping() && self.confirmation() == Confirmation::Recent {
            self.note_event(EventKind::Member, None, format!("node {} stops", self.identity().node));
            self.shared.outbox.emptied().await;
        }
    }

    /// Sends the notes of the outbox, for ever.
    pub(super) async fn send_notes(self) {
        let identity = self.identity();
        let outbox = &self.shared.outbox;
        let mut pause = PAUSE.0;
        let sender = Sender {
            node: identity.node,
            incarnation: identity.incarnation,
            boot_epoch: identity.boot_epoch,
        };

        loop {
            outbox.filled().await;
            // The catalogue refuses the notes of a start that it does not list.
            drop(self.watch_catalogue().wait_for(|catalogue| self.is_registered(catalogue)).await);

            let (first, notes) = outbox.oldest();
            let count = notes.len();
            match self.change_catalogue(MetaCommand::Record { sender, first, notes }, Duration::ZERO).await {
                // A repetition would be too large as well.
                Ok(Outcome::Recorded) | Err(ProposeError::TooLarge { .. }) => {
                    pause = PAUSE.0;
                    if let Some(dropped) = outbox.remove(count) {
                        let text =
                            format!("node {} dropped {dropped} events, because too many waited", sender.node);
                        self.note_event(EventKind::Member, None, text);
                    }
                }
                failed => {
                    tracing::debug!(?failed, "the meta group has not recorded the events of this node yet");
                    self.shared.executor.sleep(pause).await;
                    pause = pause.saturating_mul(2).min(PAUSE.1);
                }
            }
        }
    }

    /// Reports the losses of unsafe recoveries, and removes their file once the catalogue has them.
    pub(super) async fn report_recoveries(self) {
        let now = self.append_time();
        // A read error may pass, so the first attempt does not give up the details.
        let mut notes = self.with_files(move |engine, _| unreported::read(engine, now)).await;
        let notes = loop {
            note_attempt(
                "recovery reports",
                "the file `losses`",
                notes.as_ref().ok().and_then(|read| read.as_ref().err()),
            );
            match notes {
                Ok(Ok(notes)) => break notes,
                failed => tracing::warn!(?failed, "cannot read the file `losses`; trying again"),
            }

            self.shared.executor.sleep(PAUSE.1).await;
            notes = self.with_files(move |engine, _| unreported::read_or_assume(engine, now)).await;
        };

        if notes.is_empty() {
            return;
        }

        self.shared.unrecorded_recoveries.lock().clone_from(&notes);
        for note in &notes {
            self.shared.outbox.push(note.clone());
        }

        let is_recorded =
            |note: &Note| matches!(&note.topic, Topic::Loss { key, .. } if self.catalogue().knows_loss(key));
        let mut events = self.watch_events();
        while !notes.iter().all(is_recorded) {
            if events.changed().await.is_err() {
                return;
            }
        }

        self.shared.unrecorded_recoveries.lock().clear();
        if let Ok(Err(error)) = self.with_files(|engine, _| unreported::remove(engine)).await {
            tracing::warn!(%error, "cannot remove the file of the recorded losses; the next start tries again");
        }
    }
}

fn topic_of(kind: EventKind, Cause { actor, address, .. }: Cause) -> Topic {
    match address {
        Some(address) => Topic::Request { kind, actor, address },
        None => Topic::Event { kind, actor },
    }
}
