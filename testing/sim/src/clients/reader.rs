//! A reader: reads logs from random nodes, sometimes with linearizable reads.
//!
//! The checkers get each read twice: when a node serves it, and when the reader receives the
//! response.

use tidelog_broker::BrokerError;
use tidelog_wire::ids::{LogId, Offset};

use super::protocol::{Call, Request, Response, is_gone};
use super::{Client, Context};
use crate::oracle::Violation;

#[derive(Debug, Default)]
pub(super) struct Reader {
    log: Option<LogId>,
    /// `None` for the log start.
    next: Option<Offset>,
    /// The lowest end of the log that its current read may return, if that is linearizable.
    least: Offset,
}

impl Client for Reader {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() {
            match self.log.filter(|_| !context.chance.one_in(30)) {
                None => context.find_any_channel(),
                Some(log) => {
                    let is_linearizable = context.chance.one_in(context.settings.current_one_in);
                    self.least = context.oracles.high_watermark.asked(log);
                    let any_replica = is_linearizable || context.chance.one_in(2);
                    context.send(None, Request::Fetch { log, from: self.next, is_linearizable, any_replica });
                }
            }
        }
        context.chance.between(2_000, 60_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        match (&call.request, response) {
            (_, Response::Channel(channel)) => {
                self.log = context.any_log(channel.as_ref()).map(|(log, _)| log);
                self.next = None;
            }
            (Request::Fetch { log, is_linearizable, .. }, Response::Fetched(from, fetched)) => {
                if *is_linearizable {
                    context.oracles.high_watermark.answered(
                        call.node,
                        *log,
                        self.least,
                        fetched.high_watermark,
                    )?;
                }
                context.oracles.read(call.node, *log, from, &fetched.batches)?;
                self.next = Some(fetched.next_offset);
            }
            (_, Response::Failed(error @ BrokerError::OffsetOutOfRange { asked, end, .. }))
                if asked > end =>
            {
                let seen = format!("node {}, after an earlier read up to there: {error}", call.node);
                return Err(Violation::of("monotonic reads", seen));
            }
            (_, Response::Failed(BrokerError::OffsetOutOfRange { .. })) => self.next = None,
            (_, Response::Failed(error)) if is_gone(&error) => self.log = None,
            (_, _) => {}
        }
        Ok(())
    }
}
