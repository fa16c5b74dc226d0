//! The *plan* is the report that an operator gets before creating a mirror of a source cluster. This part
//! collects the plan's *verdict* on each topic, consumer group, share group and user: whether it will work once
//! the clients have moved to this cluster.
//!
//! Operators rely on the verdict "works". So a check that fails, or that could not run, lowers the verdict to
//! "unknown" or "will not work". A verdict has only a few words for each reason. The plan also lists a warning
//! or a *blocker* (a problem that prevents the mirror) with the same error code, and that entry says what to
//! do.

use std::collections::BTreeMap;
use std::fmt::Display;

use tidelog_messages::protocol::{MirrorProblem, PlanOutcome, PlanSubject, PlanVerdict};
use tidelog_wire::codes::{Code, Coded};

use crate::source::printable;
use crate::sync::problem::Problems;

/// Most reasons of one verdict.
const REASONS_MAX: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Verdicts {
    all: BTreeMap<(PlanSubject, String), PlanVerdict>,
    /// The blockers and warnings that are about single subjects.
    problems: Problems,
}

/// The verdict on one subject, while the plan checks it.
pub(super) struct OpenVerdict<'a> {
    verdict: &'a mut PlanVerdict,
    problems: &'a mut Problems,
}

impl Verdicts {
    pub(super) fn topic(&mut self, name: &str) -> OpenVerdict<'_> {
        self.of(PlanSubject::Topic, name)
    }

    pub(super) fn group(&mut self, name: &str) -> OpenVerdict<'_> {
        self.of(PlanSubject::Group, name)
    }

    pub(super) fn user(&mut self, name: &str) -> OpenVerdict<'_> {
        self.of(PlanSubject::User, name)
    }

    /// Adds the subject to the plan, if it is new.
    pub(super) fn of(&mut self, subject: PlanSubject, name: &str) -> OpenVerdict<'_> {
        let new = || PlanVerdict {
            subject,
            name: printable(name),
            outcome: PlanOutcome::Works,
            reasons: Vec::new(),
        };
        let verdict = self.all.entry((subject, name.to_owned())).or_insert_with(new);
        OpenVerdict { verdict, problems: &mut self.problems }
    }

    /// The verdicts, and all problems. A blocker among the `general` ones may have hidden anything.
    pub(super) fn finish(mut self, mut general: Problems) -> (Vec<PlanVerdict>, Problems) {
        if let Some(blocker) = general.failures.first() {
            for verdict in self.all.values_mut() {
                lower(verdict, PlanOutcome::Unknown, blocker.code, "the whole mirror is blocked");
            }
        }
        general.include(&self.problems);
        (self.all.into_values().collect(), general)
    }
}

impl OpenVerdict<'_> {
    /// It will not work, and that forbids the mirror.
    pub(super) fn block(&mut self, why: &str, problem: impl Coded + Display) {
        self.note(PlanOutcome::WillNotWork, problem.code(), why);
        self.problems.fail(problem);
    }

    /// Lowers the verdict, with a warning.
    pub(super) fn warn(&mut self, outcome: PlanOutcome, why: &str, problem: impl Coded + Display) {
        self.note(outcome, problem.code(), why);
        self.problems.warn(problem);
    }

    /// Lowers the verdict for a problem that several subjects share.
    pub(super) fn note(&mut self, outcome: PlanOutcome, code: Option<Code>, why: &str) {
        lower(self.verdict, outcome, code, why);
    }

    /// The outcome so far, and the code of its cause.
    pub(super) fn outcome(&self) -> (PlanOutcome, Option<Code>) {
        (self.verdict.outcome, self.verdict.reasons.first().and_then(|reason| reason.code))
    }
}

pub(super) fn lower(verdict: &mut PlanVerdict, outcome: PlanOutcome, code: Option<Code>, why: &str) {
    let reason = MirrorProblem { code, message: why.to_owned() };
    if !verdict.reasons.contains(&reason) {
        let place = if outcome > verdict.outcome { 0 } else { verdict.reasons.len() };
        verdict.reasons.insert(place, reason);
        verdict.reasons.truncate(REASONS_MAX);
    }
    verdict.outcome = verdict.outcome.max(outcome);
}
