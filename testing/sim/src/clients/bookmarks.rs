//! A client that sets, moves and deletes cursors in the logs of random channels.
//!
//! It does not read the cursors. The simulator checks their positions whenever a node serves a
//! read.

use tidelog_consensus::apply::catalogue::channel::ChannelState;
use tidelog_consensus::apply::versions::TEST_CURSOR;
use tidelog_consensus::outcome::{Outcome, Refusal};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, Partition};

use super::{Context, channel_name};
use crate::chance::Chance;
use crate::clients::protocol::{Request, Response};
use crate::coverage::Seen;
use crate::oracle::Violation;
use crate::oracle::cursors::Place;
use crate::schedule::Micros;

/// Number of different cursor names.
const NAMES: u64 = 3;

#[derive(Debug)]
pub(super) struct Bookmarks {
    chance: Chance,
    target: Option<(LogId, GroupId)>,
    leader: Option<NodeId>,
    asked: Option<Asked>,
    numbers: u64,
}

#[derive(Debug)]
struct Asked {
    number: u64,
    deadline: Micros,
    /// Name and requested position of the cursor, if the request is about one.
    cursor: Option<(String, Place)>,
}

impl Bookmarks {
    pub(super) fn new(chance: Chance) -> Self {
        Self { chance, target: None, leader: None, asked: None, numbers: 0 }
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if self.asked.as_ref().is_some_and(|asked| asked.deadline <= context.now) {
            (self.asked, self.leader) = (None, None);
        }
        if self.asked.is_none() && !context.calm {
            if self.chance.one_in(20) {
                self.target = None;
            }
            self.ask(context);
        }
        self.chance.between(20_000, 200_000)
    }

    fn ask(&mut self, context: &mut Context<'_>) {
        let any_node = self.chance.pick(context.nodes).unwrap_or(NodeId(0));
        self.numbers = self.numbers.saturating_add(1);
        let (number, deadline) = (self.numbers, context.deadline());
        let (node, request, cursor) = match self.target {
            None => {
                let name = channel_name(self.chance.below(context.settings.channels));
                (any_node, Request::Lookup { name }, None)
            }
            Some((log, group)) => {
                let end = context.oracles.acknowledged_durability.end(log).get();
                let place = (!self.chance.one_in(5)).then(|| Offset(self.chance.between(0, end)));
                let name = match self.chance.below(NAMES) {
                    0 => TEST_CURSOR.to_owned(),
                    number => format!("place-{number}"),
                };
                context.oracles.cursors.tried(log, &name, place);
                let request = Request::Cursor { log, group, name: name.clone(), place };
                (self.leader.unwrap_or(any_node), request, Some((name, place)))
            }
        };
        self.asked = Some(Asked { number, deadline, cursor });
        context.send(node, number, request);
    }

    pub(super) fn hears(
        &mut self,
        number: u64,
        response: Response,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let Some(asked) = self.asked.take_if(|asked| asked.number == number) else { return Ok(()) };
        match (response, asked.cursor, self.target) {
            (Response::Channel { generation, state: ChannelState::Active, groups }, ..) => {
                let place = self.chance.below(u64::try_from(groups.len()).unwrap_or(0));
                let group = usize::try_from(place).ok().and_then(|place| groups.get(place).copied());
                let partition = Partition(u32::try_from(place).unwrap_or(0));
                self.target = group.map(|group| (LogId { generation, partition }, group));
            }
            (Response::Done(outcome), Some((name, place)), Some((log, _))) => {
                return self.hears_outcome(log, &name, place, &outcome, context);
            }
            (Response::Failed(failure), ..) => self.leader = failure.leader(),
            (
                Response::Channel { .. }
                | Response::NoChannel
                | Response::Done(_)
                | Response::Read { .. }
                | Response::NoLog,
                ..,
            ) => self.target = None,
        }
        Ok(())
    }

    fn hears_outcome(
        &mut self,
        log: LogId,
        name: &str,
        place: Place,
        outcome: &Outcome,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        if matches!(outcome, Outcome::Refused(Refusal::LogClosed { .. })) {
            self.target = None;
            return Ok(());
        }
        // This cursor needs the next release on all nodes, and a group that has adopted its apply version.
        if name == TEST_CURSOR
            && matches!(
                outcome,
                Outcome::Refused(Refusal::ApplyVersionTooLow { .. } | Refusal::UpgradeIncomplete { .. })
            )
        {
            return Ok(());
        }
        if !matches!(outcome, Outcome::CursorSet { .. } | Outcome::CursorDeleted) {
            let seen = format!("log {log}: cannot set cursor {name} to {place:?}: {outcome:?}");
            return Err(Violation::of("a cursor can be set to any acknowledged offset", seen));
        }
        context.coverage.note(if place.is_some() { Seen::CursorSet } else { Seen::CursorDeleted });
        context.oracles.cursors.confirmed(log, name, place);
        Ok(())
    }
}
