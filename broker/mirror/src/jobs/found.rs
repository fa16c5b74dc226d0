//! Collects the result of one check of `mirror verify` or `mirror failback`. Such a check compares the topics,
//! settings, permissions, or offsets of consumer groups and share groups of two clusters.
//!
//! Unlike the comparison of records, such a check does not belong to one log. It collects *problems*, which
//! make it fail, and *remarks*, which only inform the operator.

use tidelog_messages::protocol::{JobOutcome, MIRROR_PROBLEMS_MAX, MirrorCheck};

use super::JobError;

/// What one comparison of both clusters has found.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) compared: u64,
    pub(crate) problems: Vec<JobError>,
    /// Remarks do not change the outcome.
    pub(crate) remarks: Vec<String>,
}

impl Findings {
    pub(crate) fn into_check(self, subject: &str) -> MirrorCheck {
        let mut outcome = JobOutcome::Ok;
        let mut messages = Vec::new();
        for problem in &self.problems {
            problem.add_to(&mut outcome, &mut messages);
        }

        let count = self.problems.len() + self.remarks.len();
        messages.extend(self.remarks.into_iter().take(MIRROR_PROBLEMS_MAX));
        if count > messages.len() {
            messages.push(format!("and {} more", count - messages.len()));
        }
        MirrorCheck { subject: subject.to_owned(), outcome, compared: self.compared, messages }
    }
}
