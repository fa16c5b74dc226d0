//! A client misses the answers to its late attempts, but these must be true too. So the checker of conditional appends gets
//! requests and answers at the nodes.
//!
//! Not here: the successes of the appender. A late attempt may pass as a duplicate of the batch that has its sequence number
//! now, so only the client knows which successes count.

#![expect(clippy::wildcard_enum_match_arm, reason = "the checker needs only some requests and responses")]

use tidelog_broker::{BrokerError, ProduceOutcome};
use tidelog_messages::protocol::{Condition, ErrorCode, ErrorReply};
use tidelog_wire::ids::Offset;

use super::requests::content;
use crate::clients::protocol::{Request, Response};
use crate::coverage::CoverageEvent;
use crate::oracle::Result;
use crate::oracle::broker::conditions::Terms;
use crate::world::World;

fn terms_of(request: &Request) -> Option<Terms> {
    match request {
        Request::AppendIf(attempt) => Some(attempt.terms),
        Request::Post(post) => post.condition.map(|expectation| {
            let [.., both] = post.batches();
            Terms { expectation, content: content(&both), is_binding: true, known_until: post.known_until }
        }),
        _ => None,
    }
}

impl World {
    /// A node begins a request.
    pub(super) fn record_condition(&mut self, request: &Request) {
        let Some(terms) = terms_of(request) else { return };
        self.oracles.conditions.sent(terms);
        self.oracles.generation_isolation.sent(terms.expectation.log, terms.content);
    }

    /// A node responds to a request.
    pub(super) fn record_verdict(&mut self, request: &Request, response: &Response) -> Result<()> {
        let Some(terms) = terms_of(request) else { return Ok(()) };
        self.trace.explain(self.schedule.now(), || format!("{terms:?}: {response:?}"));
        match (request, response) {
            (_, Response::Posted(appended)) => {
                self.coverage.add(CoverageEvent::PostMet, u64::from(!appended.duplicate));
                let first = appended.places.first();
                first.map_or(Ok(()), |(_, base)| self.oracles.conditions.succeeded(&terms, *base))
            }
            (
                _,
                Response::Failed(BrokerError::Forwarded(ErrorReply {
                    code: ErrorCode::Conflict { expected, end },
                    ..
                })),
            ) => {
                self.coverage.note(CoverageEvent::PostFailed);
                self.record_conflict(&terms, *expected, *end)
            }
            (Request::AppendIf(attempt), Response::Produced(results)) => match results.first() {
                Some(ProduceOutcome {
                    result: Some(Err(BrokerError::Conflict { expected, end, .. })),
                    ..
                }) => {
                    self.coverage.note(CoverageEvent::ConditionFailed);
                    self.coverage.add(
                        CoverageEvent::HeaderTested,
                        u64::from(attempt.condition == Condition::InHeaders),
                    );
                    self.record_conflict(&terms, *expected, *end)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn record_conflict(&self, terms: &Terms, named: Offset, end: Offset) -> Result<()> {
        self.oracles.conditions.refused(terms, named, end, &self.oracles.continuation, self.schedule.now())
    }
}
