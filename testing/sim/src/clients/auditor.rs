//! A consumer that reads committed records from any replica, and the offset of the read-process-write client.
//!
//! It often begins again at the log start, so it reads old transactions too: compacted, repaired or archived ones. After
//! the last transaction, it reads every log on every node. The checkers get these reads where the nodes serve them.

use tidelog_broker::BrokerError;
use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::protocol::{Call, Request, Response, TransactionRequest};
use super::{Client, Context};
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;

/// After so many failures, the last reads leave a node out. It may have no replica of the log.
const FAILURES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Auditor {
    log: Option<LogId>,
    /// `None` for the log start.
    next: Option<Offset>,
    /// The lowest offset that its current read of offsets may return.
    least: i64,
    /// The replicas that are left to read after the last transaction. `None` before that.
    left: Option<Vec<(LogId, NodeId)>>,
    failures: u32,
    has_last_offset: bool,
}

impl Client for Auditor {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() {
            self.ask(context);
        }
        context.chance.between(5_000, 40_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        match (&call.request, response) {
            (_, Response::Offsets(found)) => {
                context.oracles.transactions.attempts.offset_read(found.get(&0), self.least)?;
                context.coverage.add(CoverageEvent::StagedOffsetRead, u64::from(!found.is_empty()));
                self.has_last_offset = self.left.is_some();
            }
            (Request::Transaction(TransactionRequest::ReadOffset { .. }), _) => return Ok(()),
            (_, Response::Fetched(_, fetched)) if fetched.next_offset < fetched.last_stable_offset => {
                self.next = Some(fetched.next_offset);
            }
            (_, _) if self.left.is_some() && self.failures + 1 >= FAILURES_MAX => self.next_replica(),
            (_, Response::Fetched(..)) if self.left.is_some() => self.next_replica(),
            (_, Response::Fetched(_, fetched)) => self.next = Some(fetched.next_offset),
            (_, Response::Failed(BrokerError::OffsetOutOfRange { .. })) => self.next = None,
            (_, _) => self.failures += 1,
        }
        if self.left.is_some() {
            self.ask(context);
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        let is_done = self.has_last_offset && self.left.as_ref().is_some_and(Vec::is_empty);
        (!is_done).then(|| format!("the committed records are not read yet: {self:?}"))
    }
}

impl Auditor {
    fn ask(&mut self, context: &mut Context<'_>) {
        let known = &context.oracles.transactions;
        if self.left.is_none()
            && context.calm
            && known.attempts.working.is_empty()
            && known.ledger.is_at_rest()
        {
            let replicas = |log| context.nodes.iter().map(move |node| (log, *node));
            self.left = Some(known.logs.ids().into_iter().flat_map(replicas).collect());
            self.next = None;
            self.failures = 0;
        }

        let (log, node) = match &self.left {
            Some(left) if self.has_last_offset => left.last().copied().unzip(),
            Some(_) => return self.ask_offset(true, context),
            None if context.chance.one_in(4) => return self.ask_offset(context.chance.one_in(4), context),
            None => {
                if self.log.is_none() || context.chance.one_in(25) {
                    self.log = context.chance.pick(&known.logs.ids());
                    self.next = None;
                }
                (self.log, None)
            }
        };

        if let Some(log) = log {
            context.send(node, Request::Transaction(TransactionRequest::Read { log, from: self.next }));
        }
    }

    fn ask_offset(&mut self, is_stable: bool, context: &mut Context<'_>) {
        self.least = context.oracles.transactions.attempts.least_offset(is_stable);
        context.send(None, Request::Transaction(TransactionRequest::ReadOffset { is_stable }));
    }

    fn next_replica(&mut self) {
        self.left.as_mut().and_then(Vec::pop);
        self.next = None;
        self.failures = 0;
    }
}
