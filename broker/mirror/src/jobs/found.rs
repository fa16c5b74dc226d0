//! The result of a check that is not about the records of one log.

use tidelog_messages::protocol::{JobOutcome, MIRROR_PROBLEMS_MAX, MirrorCheck};

use super::JobError;

/// What one look at both sides has found.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) compared: u64,
    pub(crate) problems: Vec<JobError>,
    /// They do not change the outcome.
    pub(crate) remarks: Vec<String>,
}

impl Found {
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
