//! A client that sets, moves and deletes cursors in the logs of random channels.
//!
//! It does not read the cursors. The simulator checks their positions whenever a node serves a
//! read.

use tidelog_broker::BrokerError;
use tidelog_state::versions::TEST_CURSOR;
use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::protocol::{Call, Request, Response, is_gone};
use super::{Client, Context};
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;

/// Number of different cursor names.
const NAMES: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Bookmarks {
    /// The log, and its leader.
    target: Option<(LogId, Option<NodeId>)>,
}

impl Client for Bookmarks {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() && !context.calm {
            match self.target.filter(|_| !context.chance.one_in(20)) {
                None => context.find_any_channel(),
                Some((log, leader)) => {
                    let end = context.oracles.acknowledged_durability.end(log).get();
                    let place = (!context.chance.one_in(5)).then(|| Offset(context.chance.between(0, end)));
                    let name = match context.chance.below(NAMES) {
                        0 => TEST_CURSOR.to_owned(),
                        number => format!("place-{number}"),
                    };
                    context.oracles.cursors.tried(log, &name, place);
                    context.send(leader, Request::Cursor { log, name, place });
                }
            }
        }
        context.chance.between(20_000, 200_000)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "every other response is a violation")]
    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        let Request::Cursor { log, name, place } = &call.request else {
            let channel = if let Response::Channel(channel) = response { channel } else { None };
            self.target = context.any_log(channel.as_ref());
            return Ok(());
        };
        match &response {
            Response::Done => {
                context.coverage.note(if place.is_some() {
                    CoverageEvent::CursorSet
                } else {
                    CoverageEvent::CursorDeleted
                });
                context.oracles.cursors.confirmed(*log, name, *place);
            }
            Response::Failed(error) if is_gone(error) => self.target = None,
            // This cursor needs the next release on all nodes.
            Response::Failed(BrokerError::InvalidRequest { .. }) if name == TEST_CURSOR => {}
            Response::Disconnected
            | Response::Failed(BrokerError::Propose(_) | BrokerError::NotReady { .. }) => {
                self.target = Some((*log, response.leader()));
            }
            _ => {
                let seen = format!("log {log}: cannot set cursor {name} to {place:?}: {response:?}");
                return Err(Violation::of("a cursor can be set to any acknowledged offset", seen));
            }
        }
        Ok(())
    }
}
