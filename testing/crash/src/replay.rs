//! Names and rebuilds a single state. Its name is `WORKLOAD/POINT/CHOICE`, or
//! `WORKLOAD/POINT/CHOICE/POINT/CHOICE` if the recovery crashed too.

use std::fmt;
use std::str::FromStr;

use crate::check;
use crate::recorder::SkippedSyncs;
use crate::scenario::{Breach, Result, Scenario};
use crate::states::Choice;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) workload: String,
    /// Number of operations before the crash.
    pub(crate) point: usize,
    pub(crate) choice: Choice,
    /// After how many of the recovery's operations that crashed, and how.
    pub(crate) again: Option<(usize, Choice)>,
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}/{}", self.workload, self.point, self.choice)?;
        match &self.again {
            None => Ok(()),
            Some((point, choice)) => write!(out, "/{point}/{choice}"),
        }
    }
}

impl FromStr for State {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("`{text}` is not a state: expected WORKLOAD/POINT/CHOICE[/POINT/CHOICE]");
        let point = |text: &str| text.parse().map_err(|_| wrong());
        let parts: Vec<&str> = text.split('/').collect();
        let (workload, first, choice, again) = match parts.as_slice() {
            [workload, first, choice] => (*workload, *first, *choice, None),
            [workload, first, choice, second, again] => {
                (*workload, *first, *choice, Some((point(second)?, again.parse()?)))
            }
            _ => return Err(wrong()),
        };
        Ok(Self { workload: workload.to_owned(), point: point(first)?, choice: choice.parse()?, again })
    }
}

/// Content of a rebuilt state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplayReport {
    /// Last operations before the crash as text, oldest first.
    pub(crate) operations: Vec<String>,
    /// Files after the crash, with their lengths.
    pub(crate) files: Vec<String>,
    /// The violation, if there is one.
    pub(crate) broken: Option<Breach>,
}

/// Number of operations to print before the crash.
const OPERATIONS_SHOWN: usize = 12;

impl State {
    /// Rebuilds the state and checks it.
    ///
    /// # Errors
    /// [`Breach`] if the workload fails, or has no such point.
    pub(crate) fn replay<S: Scenario>(
        &self,
        scenario: &S,
        skipped_syncs: SkippedSyncs,
    ) -> Result<ReplayReport> {
        let trace = check::record(scenario, skipped_syncs)?;
        let guarantee =
            trace.guarantee_at(self.point).ok_or_else(|| Breach("there is no guarantee yet".to_owned()))?;
        let disk = trace.disk_at(self.point).map_err(Breach::by("repeat the operations"))?;
        let crashed = self.choice.crash(&disk);
        let last_operations = |trace: &dyn Fn(usize) -> String, point: usize| {
            (point.saturating_sub(OPERATIONS_SHOWN).saturating_add(1)..=point)
                .map(|number| format!("{number:>5}  {}", trace(number)))
                .collect()
        };
        let (operations, crashed, broken) = match &self.again {
            None => {
                let broken = check::check_all(scenario, &crashed, guarantee).err();
                (last_operations(&|number| trace.describe(number), self.point), crashed, broken)
            }
            Some((point, choice)) => {
                let recovery = check::record_recovery(scenario, &crashed, guarantee, skipped_syncs)?;
                let guarantee = recovery
                    .guarantee_at(*point)
                    .ok_or_else(|| Breach("there is no guarantee yet".to_owned()))?;
                let disk = recovery.disk_at(*point).map_err(Breach::by("repeat the recovery"))?;
                let twice = choice.crash(&disk);
                let broken = check::check_open(scenario, &twice, guarantee).err();
                (last_operations(&|number| recovery.describe(number), *point), twice, broken)
            }
        };

        let storage = crashed.storage();
        let files = crashed.files().into_iter().map(|path| {
            let len =
                storage.open(&path, tidelog_engine::storage::OpenMode::Read).and_then(|file| file.len());
            let len = len.map_or_else(|error| error.to_string(), |len| format!("{len} bytes"));
            format!("{}: {len}", path.display())
        });
        Ok(ReplayReport { operations, files: files.collect(), broken })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_state_is_parsed_again() {
        for text in ["rolls/17/lose", "raft/3/choices=0.1/9/seed=4"] {
            assert_eq!(text.parse::<State>().unwrap().to_string(), text);
        }
        assert!("rolls/x/lose".parse::<State>().is_err());
        assert!("rolls/3".parse::<State>().is_err());
    }
}
