//! A node's side of the client protocol, and the links between clients and nodes.
//!
//! Each request is a task in the process of the node, as in a server. It uses the same handle as the
//! front-ends. If the process ends, there is no response.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::ArchivedRead;
use tidelog_consensus::apply::catalogue::channel::Channel;
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::{Command, LogCommand, MetaCommand};
use tidelog_consensus::runtime::{Executor, NodeHandle};
use tidelog_engine::log::ReadError;
use tidelog_wire::ids::{Chain, GroupId, LogId, NodeId, Offset, RaftIndex};

use crate::clients::protocol::{ClientId, Request, Response};
use crate::coverage::Seen;
use crate::node::Report;
use crate::oracle::Violation;
use crate::world::{Event, World};

/// Bytes per read. Small, so that a client needs several reads for a log.
const READ_BYTES: usize = 4 << 10;
/// A node gives up a request after this time.
const PATIENCE: Duration = Duration::from_secs(2);

/// What a node has found out for a client.
#[derive(Debug)]
pub enum Answer {
    /// Nothing that a checker must see first.
    Response(Response),
    /// The channel with the requested name.
    Channel(Option<Box<Channel>>),
    /// The content of a log.
    Read(Box<Content>),
    /// The log cannot be read.
    Unreadable(ReadError),
}

/// A part of a log.
#[derive(Clone, Debug)]
pub struct Content {
    /// The log.
    pub log: LogId,
    /// The oldest offset in the log.
    pub start: Offset,
    /// One past the last readable offset.
    pub end: Offset,
    /// The chain at `end`.
    pub chain: Chain,
    /// The cursors of the log.
    pub cursors: BTreeMap<String, Offset>,
    /// The offset at which the read started.
    pub from: Offset,
    /// The batches, one after the other.
    pub batches: Vec<Bytes>,
    /// For a linearizable read: the entry that the node waited for.
    pub read_index: Option<ReadIndex>,
}

/// The result of the read-index protocol.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    /// The group.
    pub group: GroupId,
    /// The committed entry that the leader has named.
    pub found: RaftIndex,
    /// The last entry that some replica had applied when the read began.
    pub least: RaftIndex,
}

/// Executes a request on a node. For a linearizable read, `least` is the last entry of the group that some
/// replica has applied.
async fn execute(handle: &NodeHandle, request: Request, least: RaftIndex) -> Answer {
    let (group, command) = match request {
        Request::Lookup { name } => {
            return Answer::Channel(handle.catalogue().channel(&name).cloned().map(Box::new));
        }
        Request::Fetch { log, from } => return read(handle, log, from, None).await,
        Request::FetchCurrent { log, group, from } => {
            let current = async {
                let index = handle.read_index(group, PATIENCE).await?;
                handle.wait_applied(group, index, PATIENCE).await?;
                Ok::<_, ProposeError>(ReadIndex { group, found: index, least })
            };
            return match current.await {
                Ok(found) => read(handle, log, from, Some(found)).await,
                Err(error) => Answer::Response(Response::Failed(error)),
            };
        }
        Request::Produce { log, group, batch, resuming: Some(producer) } => {
            let inherited = handle.catalogue().inherits(log.generation, producer);
            (group, Command::Resume { log, append_time: handle.append_time(), inherited, batch })
        }
        Request::Produce { log, group, batch, resuming: None } => {
            (group, Command::Append { log, append_time: handle.append_time(), batch })
        }
        Request::Change(command) => (GroupId::META, Command::Meta(command)),
        Request::Trim { log, group, start } => {
            (group, Command::Log { log, command: LogCommand::SetLogStart { start } })
        }
        Request::Cursor { log, group, name, place: Some(offset) } => {
            (group, Command::Log { log, command: LogCommand::SetCursor { name, offset } })
        }
        Request::Cursor { log, group, name, place: None } => {
            (group, Command::Log { log, command: LogCommand::DeleteCursor { name } })
        }
    };
    Answer::Response(match handle.submit(group, command, PATIENCE).await {
        Ok(outcome) => Response::Done(outcome),
        Err(error) => Response::Failed(error),
    })
}

async fn read(handle: &NodeHandle, log: LogId, from: Offset, read_index: Option<ReadIndex>) -> Answer {
    let Some(reader) = handle.reader(log) else { return Answer::Response(Response::NoLog) };
    let start = handle.log_start(log).unwrap_or(reader.start());
    let (end, chain) = reader.end_and_chain();
    let cursors = handle.cursors(log).unwrap_or_default();
    let from = from.max(start).min(end);
    if from < reader.start() {
        // The node may have just started, the store may be unavailable, and the log start may have risen. Then
        // the client asks again.
        let archive = handle.archive_reader().and_then(|archive| archive.before(&reader).ok());
        let Some(archive) = archive else { return Answer::Response(Response::NoLog) };
        return match archive.read(log, from, READ_BYTES).await {
            Ok(ArchivedRead { batches, .. }) => {
                Answer::Read(Box::new(Content { log, start, end, chain, cursors, from, batches, read_index }))
            }
            Err(_) => Answer::Response(Response::NoLog),
        };
    }
    match reader.read(from, READ_BYTES) {
        Ok(read) => {
            let batches = read.batches;
            Answer::Read(Box::new(Content { log, start, end, chain, cursors, from, batches, read_index }))
        }
        Err(error) => Answer::Unreadable(error),
    }
}

impl World {
    /// A node receives a request. It cannot answer before it has started.
    pub(crate) fn serve(&mut self, node: NodeId, client: ClientId, number: u64, request: Request) {
        let Some(running) = self.running(node) else { return };
        let (Some(handle), process) = (running.handle.clone(), running.process.clone()) else { return };
        let mut least = RaftIndex::ZERO;
        if let Request::FetchCurrent { group, .. } = &request {
            least = self.oracles.high_watermark.committed(*group);
        }
        process.clone().spawn(Box::pin(async move {
            let answer = execute(&handle, request, least).await;
            process.report(Report::Answers { client, number, answer });
        }));
    }

    /// Passes an answer to the checkers, then sends it to the client.
    pub(crate) fn answers(
        &mut self,
        node: NodeId,
        client: ClientId,
        number: u64,
        answer: Answer,
    ) -> Result<(), Violation> {
        let response = match answer {
            Answer::Response(response) => response,
            Answer::Channel(None) => Response::NoChannel,
            Answer::Channel(Some(channel)) => {
                self.record_channel(&channel);
                let Channel { generation, state, groups, .. } = *channel;
                Response::Channel { generation, state, groups }
            }
            Answer::Read(content) => self.record_content(node, *content)?,
            Answer::Unreadable(error) if self.may_be_unreadable(node, &error) => return Ok(()),
            Answer::Unreadable(error) => {
                return Err(Violation::of("committed data is readable", format!("node {node}: {error}")));
            }
        };
        if let Response::Failed(failure) = &response {
            self.cover_failure(*failure);
        }
        self.respond(node, client, number, response);
        Ok(())
    }

    /// Whether the disk of a node explains why a log cannot be read.
    fn may_be_unreadable(&self, node: NodeId, error: &ReadError) -> bool {
        let has_damage = self.nodes.get(&node).is_some_and(|state| !state.damaged.is_empty());
        matches!(error, ReadError::Io { .. }) && self.death_in_operation(node).is_some()
            || matches!(error, ReadError::Damaged { .. }) && has_damage
    }

    fn record_content(&mut self, node: NodeId, content: Content) -> Result<Response, Violation> {
        let Content { log, start, end, chain, cursors, from, batches, read_index } = content;
        let session = self.nodes.get(&node).map_or(0, |state| state.sessions);
        self.oracles.monotonic_reads.readable(node, session, log, end)?;
        self.record_log_start(node, log, start)?;
        self.oracles.cursors.found(node, log, start, &cursors, false)?;
        self.oracles.chain_agreement.is(log, end, chain, || format!("a reader on node {node}"))?;
        self.oracles.read(node, log, from, &batches)?;
        if let Some(ReadIndex { group, found, least }) = read_index {
            self.oracles.high_watermark.read_index(node, group, found, least)?;
            self.coverage.note(Seen::ReadIndexServed);
        }
        Ok(Response::Read { start, end, from, batches })
    }

    fn cover_failure(&mut self, failure: ProposeError) {
        match failure {
            ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. } => {
                self.coverage.note(Seen::ProposalNotLeader);
            }
            ProposeError::Superseded { .. } => self.coverage.note(Seen::ProposalSuperseded),
            ProposeError::MayHaveCommitted { .. } => self.coverage.note(Seen::ProposalMayHaveCommitted),
            ProposeError::Busy { .. } => self.coverage.note(Seen::ProposalBusy),
            ProposeError::NotReady { .. }
            | ProposeError::TooLarge { .. }
            | ProposeError::DiskFull { .. }
            | ProposeError::Stopping
            | ProposeError::Members { .. } => {}
        }
    }

    /// Has a node apply a command of the meta group, as an operator does. The answer is not needed.
    pub(crate) fn ask(&mut self, node: NodeId, command: MetaCommand) {
        let Some(running) = self.running(node) else { return };
        let (Some(handle), process) = (running.handle.clone(), running.process.clone()) else { return };
        process.spawn(Box::pin(async move {
            let submitted = handle.submit(GroupId::META, Command::Meta(command), PATIENCE);
            // The operator looks at the catalogue to see whether it was applied.
            let _outcome = submitted.await;
        }));
    }

    /// Sends a response, which may get lost.
    fn respond(&mut self, node: NodeId, client: ClientId, number: u64, response: Response) {
        if self.client_link_fails() {
            return;
        }
        let fields =
            [("node", node.get()), ("client", u64::try_from(client.0).unwrap_or(0)), ("number", number)];
        self.trace.note(self.schedule.now(), "respond", &fields);
        let delay = self.client_delay();
        self.schedule.after(delay, Event::Response { client, number, response });
    }

    /// Sends a request, which may get lost.
    pub(crate) fn request(&mut self, client: ClientId, node: NodeId, number: u64, request: Request) {
        if self.client_link_fails() {
            return;
        }
        let delay = self.client_delay();
        self.schedule.after(delay, Event::Request { node, client, number, request });
    }

    fn client_link_fails(&mut self) -> bool {
        !self.calm && self.chance.permille(self.settings.network.loss_permille)
    }

    fn client_delay(&mut self) -> u64 {
        if self.calm { self.chance.between(50, 500) } else { self.chance.duration(300) }
    }
}
