//! Tells the checkers of work queues about committed entries, the requests of workers, and the queues of replicas.

#![expect(clippy::wildcard_enum_match_arm, reason = "the checkers need only some commands and responses")]

use tidelog_broker::BrokerError;
use tidelog_consensus::core::CommittedEntry;
use tidelog_state::access::AccessChange;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::queues::{QueueCommand, QueueRefusal, ShareChange};
use tidelog_wire::ids::NodeId;

use crate::clients::protocol::{Call, QueueRequest, Response, kinds_of};
use crate::coverage::CoverageEvent;
use crate::oracle::queues::{Moment, OtherOracles, Take};
use crate::oracle::{Oracles, Result, Violation};
use crate::schedule::Micros;
use crate::world::World;

impl World {
    /// The first replica has applied an entry.
    pub(super) fn record_queues(
        &mut self,
        entry: &CommittedEntry,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<()> {
        if !self.oracles.queues.is_used() {
            return Ok(());
        }

        let Oracles { queues, transactions, compaction, log_start, .. } = &mut self.oracles;
        let now = self.processes.wall();
        let others = OtherOracles { transactions, compaction };
        if let Command::Queues(command) = command {
            self.trace
                .explain(self.schedule.now(), || format!("entry {}: {command:?}: {outcome:?}", entry.index));
        }

        match (command, outcome) {
            (Command::Queues(command), Outcome::QueuesChanged { .. }) => {
                let latest = log_start.latest_time(now);
                let at = Moment { index: entry.index, term: entry.term, now_ms: now.get(), latest };
                queues.applied(command, at, others)?;
                self.settings.queues.unfinished_max.map_or(Ok(()), |max| queues.check_sizes(max))?;
                if let QueueCommand::Change { change, .. } = command
                    && let Some(outbox) = change.outbox.as_ref().filter(|outbox| !outbox.offsets.is_empty())
                {
                    self.disturb_letters(outbox.target);
                }
            }
            (Command::Queues(_), Outcome::Refused(Refusal::Queue { reason: QueueRefusal::Stale })) => {
                self.coverage.note(CoverageEvent::StaleChange);
            }
            (Command::Queues(_), Outcome::Refused(Refusal::LogMoved { .. })) => {}
            (Command::Queues(command), _) => {
                return Err(Violation::of(
                    "a change of a queue is valid",
                    format!("{command:?}: {outcome:?}"),
                ));
            }
            (
                Command::Append { log, batch, .. }
                | Command::Resume { log, batch, .. }
                | Command::AppendAs { log, batch, .. }
                | Command::AppendOnce { log, batch, .. }
                | Command::AppendIf { log, batch, .. }
                | Command::AppendInTransaction { log, batch, .. },
                Outcome::Appended { base_offset, duplicate, .. },
            ) => match (queues.has_letters(*log), duplicate) {
                (true, true) => self.coverage.note(CoverageEvent::LettersRepeated),
                (true, false) => queues.lettered((*log, *base_offset), batch, others)?,
                (false, true) => {}
                (false, false) => queues.appended(*log, *base_offset, batch),
            },
            (
                Command::Log { log, command: LogCommand::SetLogStart { .. } },
                Outcome::LogStartSet { start },
            ) => {
                queues.trimmed(*log, *start, log_start.is_by_finished(*log, *start));
            }
            (Command::CloseLogs { generations }, _) => queues.closed(generations),
            (Command::Meta(meta), _) => self.record_share_catalogue(meta.plain(), outcome),
            _ => {}
        }
        Ok(())
    }

    /// Records channels, subscriptions and rights.
    fn record_share_catalogue(&mut self, command: &MetaCommand, outcome: &Outcome) {
        let queues = &mut self.oracles.queues;
        match (command, outcome) {
            (MetaCommand::CreateChannels { channels, .. }, Outcome::ChannelsCreated(created)) => {
                for (new, generation) in channels.iter().zip(created) {
                    generation.iter().for_each(|generation| queues.created(*generation, &new.name, new.uuid));
                }
            }
            (_, Outcome::Refused(_)) => {}
            (MetaCommand::ChangeShareGroup { name, change: ShareChange::Activate { .. } }, _) => {
                queues.activated(name);
            }
            (MetaCommand::DeleteChannels(generations), _) => queues.deleted(generations),
            (MetaCommand::ChangeAccess(AccessChange::Allow(rule)), _) => queues.changed_right(rule, true),
            (MetaCommand::ChangeAccess(AccessChange::Withdraw(rule)), _) => queues.changed_right(rule, false),
            _ => {}
        }
    }

    /// A node may propose entries: records its time of the cluster, and the subscriptions that it knows.
    pub(super) fn record_proposer(&mut self, node: NodeId) {
        let queues = &mut self.oracles.queues;
        let Some(handle) =
            self.nodes.get(&node).and_then(|state| state.handle()).filter(|_| queues.is_used())
        else {
            return;
        };
        let time = handle.cluster_time().unwrap_or_else(|| handle.append_time());
        let now = self.processes.wall();

        queues.times.is_ahead(node, time.get() - now.get(), now.get());
        for (name, group) in handle.catalogue().share_groups().iter() {
            group.channels.values().for_each(|subscription| queues.numbered(subscription.queue, name));
        }
    }

    /// Checks the queues that `node` stores.
    pub(crate) fn record_stored_queues(&self, node: NodeId) -> Result<()> {
        let queues = &self.oracles.queues;
        let Some(handle) = self.handle(node).filter(|_| queues.is_used()) else { return Ok(()) };
        handle.groups().into_iter().filter_map(|group| handle.readers().queues(group)).try_for_each(
            |stored| {
                stored.read(|all| {
                    all.all().iter().try_for_each(|(key, queue)| queues.stored(node, *key, queue))
                })
            },
        )
    }

    /// A node begins a request about queues.
    pub(super) fn record_queue_request(&mut self, call: &Call, group: &str, request: &QueueRequest) {
        let queues = &mut self.oracles.queues;
        let now_ms = self.processes.wall().get();
        match request {
            QueueRequest::Acknowledge { log, token, kinds, report } => {
                let Some(holder) = queues.holders.of(*token, call.connection) else { return };
                queues.holders.says(holder, *log, kinds, report.as_ref(), now_ms);
            }
            QueueRequest::Take { request, logs } => {
                for one in &request.acknowledgements {
                    let token = logs.is_none().then_some(one.holder);
                    let Some(holder) = queues.holders.of(token, call.connection) else { continue };
                    queues.holders.says(holder, one.log, &kinds_of(&one.ranges), None, now_ms);
                }
            }
            QueueRequest::EndSession => queues.holders.ends_session(call.connection),
            QueueRequest::CloseSession => queues.holders.closes_session(call.connection),
            QueueRequest::Settle { log, offsets, action } => queues.asked(group, *log, offsets, *action),
            _ => {}
        }
    }

    /// A node responds to a request about queues, which it began at `began`.
    pub(super) fn record_queue_response(
        &mut self,
        call: &Call,
        began: Micros,
        group: &str,
        request: &QueueRequest,
        response: &Response,
    ) -> Result<()> {
        let now = self.schedule.now();
        let now_ms = self.processes.wall().get();
        let began_ms = now_ms - (now.0 / 1_000 - began.0 / 1_000).cast_signed();
        self.trace.explain(now, || {
            format!("node {}, {:?} at {began}: {request:?}: {response:?}", call.node, call.client)
        });

        let Oracles { queues, transactions, compaction, .. } = &mut self.oracles;
        match (request, response) {
            (QueueRequest::Take { request, logs }, Response::Taken(delivery)) => {
                for one in request.acknowledgements.iter().filter(|_| delivery.is_acknowledged) {
                    let token = logs.is_none().then_some(one.holder);
                    let Some(holder) = queues.holders.of(token, call.connection) else { continue };
                    queues.confirmed(group, one.log, holder, &kinds_of(&one.ranges), began_ms, now_ms)?;
                    self.coverage.note(CoverageEvent::AcknowledgedWithTake);
                }

                let take =
                    Take { group, connection: call.connection, records_max: request.records_max, began_ms };
                queues.delivered(take, delivery, OtherOracles { transactions, compaction })
            }
            (QueueRequest::Acknowledge { log, token, kinds, .. }, _) => {
                let Some(holder) = queues.holders.of(*token, call.connection) else { return Ok(()) };
                match response {
                    Response::Done => queues.confirmed(group, *log, holder, kinds, began_ms, now_ms),
                    Response::Failed(BrokerError::LockLost { offset, .. }) => {
                        queues.refused(group, *log, holder, *offset)
                    }
                    _ => Ok(()),
                }
            }
            (QueueRequest::CloseSession, Response::Done) => {
                queues.holders.closed_session(call.connection);
                Ok(())
            }
            (QueueRequest::DeadLetters { log, .. }, Response::DeadLetters(listed)) => {
                queues.listed(group, *log, listed)
            }
            (QueueRequest::Settle { log, .. }, Response::Settled(settled)) => {
                queues.settled(group, *log, settled)
            }
            _ => Ok(()),
        }
    }

    /// At the end of a run: a record that a share group has not finished.
    pub(crate) fn unfinished_record(&self) -> Option<Violation> {
        let Oracles { queues, transactions, compaction, .. } = &self.oracles;
        queues.unfinished(OtherOracles { transactions, compaction })
    }
}
