//! A process that does the work of a round and is killed while it works.
//!
//! 1. The soak starts itself again and passes the child on stdin what was acknowledged in each log
//!    so far.
//! 2. The child opens the directory, verifies it, appends and trims. It prints each acknowledgement
//!    on stdout at once, and each trim before it requests it.
//! 3. After some time it is killed with SIGKILL, whatever it is doing. The directory is then opened
//!    again. It must contain all records that the child reported as durable, and may contain more.
//!
//! A child starts no new generation of a log, so the parent knows the ids of all logs.

use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;

use crate::clock::{Stopwatch, pause};
use crate::model::Violation;
use crate::rounds;
use crate::work::{self, Acknowledgements, World};

/// Limit of a child that is not killed.
const UNKILLED_MAX: Duration = Duration::from_secs(600);
/// Time for a child to open everything and report the first acknowledgement.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(300);

/// An event that a child prints as one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChildEvent {
    /// An append was acknowledged: the next number of its writer, and the end of the log.
    Appended { slot: usize, writer: usize, number: u64, end: u64, durable: bool },
    /// A trim is about to be requested.
    Trimming { slot: usize, to: u64 },
}

impl ChildEvent {
    /// Prints the event.
    pub(crate) fn tell(self) {
        match self {
            Self::Appended { slot, writer, number, end, durable } => {
                println!("appended {slot} {writer} {number} {end} {}", u8::from(durable));
            }
            Self::Trimming { slot, to } => println!("trimming {slot} {to}"),
        }
    }

    /// Parses a line. `None` if it is incomplete, as the last line of a killed child may be.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_suffix('\n')?.split(' ');
        let what = words.next()?;
        let numbers: Vec<u64> = words.map(str::parse).collect::<Result<_, _>>().ok()?;
        match (what, numbers.as_slice()) {
            ("appended", [slot, writer, number, end, durable]) => Some(Self::Appended {
                slot: usize::try_from(*slot).ok()?,
                writer: usize::try_from(*writer).ok()?,
                number: *number,
                end: *end,
                durable: *durable == 1,
            }),
            ("trimming", [slot, to]) => Some(Self::Trimming { slot: usize::try_from(*slot).ok()?, to: *to }),
            _ => None,
        }
    }
}

/// Runs in the child: works until it is killed.
pub(crate) fn work(data: &Path, seed: u64) -> Result<(), Violation> {
    let answered: Vec<Acknowledgements> = serde_json::from_reader(std::io::stdin())
        .map_err(|error| format!("the child got no acknowledged state: {error}"))?;
    let world = World::of_child(Stopwatch::now());
    for (slot, answered) in world.slots.iter().zip(answered) {
        *slot.answered() = answered;
    }

    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let engine = rounds::open(&world, &storage, data)?;
    work::round(&world, &engine, UNKILLED_MAX, seed);
    Err("the child was not killed".to_owned())
}

/// Lets a child work for `length` after its first acknowledgement and kills it. Then applies the
/// events that it printed.
pub(crate) fn work_and_kill(
    world: &World,
    data: &Path,
    length: Duration,
    seed: u64,
) -> Result<(), Violation> {
    let failed = |what: &str, error: std::io::Error| format!("a child: {what}: {error}");
    let program = std::env::current_exe().map_err(|error| failed("find the program", error))?;
    let mut child = Command::new(program)
        .arg("--child")
        .arg(data)
        .args(["--seed", &seed.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| failed("start", error))?;

    let outcome = with_child(world, &mut child, length);
    // Also after an error, so that no child is left running.
    child.kill().map_err(|error| failed("kill", error))?;
    child.wait().map_err(|error| failed("wait", error))?;
    outcome
}

fn with_child(world: &World, child: &mut Child, length: Duration) -> Result<(), Violation> {
    let answered: Vec<Acknowledgements> = world.slots.iter().map(|slot| slot.answered().clone()).collect();
    let answered = serde_json::to_string(&answered).map_err(|error| format!("a child: {error}"))?;
    let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        return Err("a child has no stdin and stdout".to_owned());
    };
    stdin
        .write_all(answered.as_bytes())
        .map_err(|error| format!("a child: pass the acknowledged state: {error}"))?;
    drop(stdin);

    let answers = AtomicU64::new(0);
    let killed = std::thread::scope(|scope| {
        scope.spawn(|| take_over(world, BufReader::new(stdout), &answers));
        let begun = Stopwatch::now();
        while answers.load(Ordering::Relaxed) == 0 && begun.elapsed() < FIRST_ANSWER_MAX {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(format!("a child ended by itself before its first acknowledgement: {status}"));
            }
            pause(Duration::from_millis(2));
        }

        pause(length);
        match child.try_wait() {
            Ok(None) => child.kill().map_err(|error| format!("a child: kill: {error}")),
            Ok(Some(status)) => Err(format!("a child ended by itself: {status}")),
            Err(error) => Err(format!("a child: {error}")),
        }
    });

    killed?;
    if answers.load(Ordering::Relaxed) == 0 {
        return Err(format!("a child acknowledged nothing in {FIRST_ANSWER_MAX:?}"));
    }

    for slot in &world.slots {
        slot.answered().was_killed = true;
    }
    Ok(())
}

/// Applies each line until the child has ended.
fn take_over(world: &World, mut lines: impl BufRead, answers: &AtomicU64) {
    let mut line = String::new();
    while lines.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
        match ChildEvent::parse(&line) {
            Some(ChildEvent::Appended { slot, writer, number, end, durable }) => {
                if let Some(slot) = world.slots.get(slot) {
                    let before = slot.answered().note(writer, number, end, durable);
                    world.counts.appended.fetch_add(number.saturating_sub(before), Ordering::Relaxed);
                }
                answers.fetch_add(1, Ordering::Relaxed);
            }
            Some(ChildEvent::Trimming { slot, to }) => {
                if let Some(slot) = world.slots.get(slot) {
                    slot.answered().note_trim(to);
                }
                world.counts.trims.fetch_add(1, Ordering::Relaxed);
            }
            None => {}
        }
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An incomplete line is ignored: half a number would be another number.
    #[test]
    fn an_incomplete_line_is_ignored() {
        let told = ChildEvent::Appended { slot: 3, writer: 1, number: 120, end: 4000, durable: true };
        assert_eq!(ChildEvent::parse("appended 3 1 120 4000 1\n"), Some(told));
        assert_eq!(ChildEvent::parse("trimming 3 400\n"), Some(ChildEvent::Trimming { slot: 3, to: 400 }));
        for line in ["appended 3 1 120 4000 1", "appended 3 1 12\n", "trimming 3 40", "trimming\n", "\n", ""]
        {
            assert_eq!(ChildEvent::parse(line), None, "{line:?}");
        }
    }
}
