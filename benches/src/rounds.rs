//! The measuring loop: each round runs every operation once.
//!
//! - Disks have fast and slow phases, and processors are shared. So the operations take turns one
//!   by one, never in blocks.
//! - Every second round runs in reverse order, so that no operation always follows the same one.
//! - A pause as long as the previous operation precedes each one, so that no operation pays for
//!   what the one before it left to do.
//! - The first rounds warm up and do not count.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidelog_tools::signals::interrupted;
use tokio::runtime::Handle;

use crate::clock::{self, Limit};
use crate::error::{BenchError, Result};

const WARM_UP: u64 = 50;
/// Bounds of the pause before an operation.
const PAUSE_MIN: Duration = Duration::from_micros(300);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// An operation that can be repeated, with its name in reports. It measures the relevant part of itself.
pub(crate) type Operation<'a> = (&'static str, &'a mut dyn FnMut() -> Result<Duration>);

/// The times of one operation, round by round.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(crate) samples: Vec<Duration>,
}

/// Ends the run early.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// From now on, a signal that would end this process ends the run instead, so that the nodes are
    /// stopped.
    pub(crate) fn at_signals(runtime: &Handle) -> Self {
        let _inside = runtime.enter();
        let (interrupted, stop) = (interrupted(), Self::default());
        let raised = stop.clone();
        runtime.spawn(async move {
            if interrupted.await.is_ok() {
                raised.0.store(true, Ordering::Relaxed);
            }
        });
        stop
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(BenchError::Interrupted) } else { Ok(()) }
    }
}

/// How much to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Rounds after the warm-up.
    pub(crate) samples: u64,
    /// Time limit. On a slow disk there are fewer samples, and the report says so.
    pub(crate) time_max: Duration,
    /// Whether to pause before each operation.
    pub(crate) pause: bool,
}

/// Runs the operations in turns until each has `plan.samples` samples or the time is over.
///
/// The series have the order of `operations` and equal lengths.
pub(crate) fn measure(operations: &mut [Operation<'_>], plan: &Plan, stop: &Stop) -> Result<Vec<Series>> {
    let series = |(name, _): &Operation<'_>| Series { name, samples: Vec::new() };
    let mut measured: Vec<Series> = operations.iter().map(series).collect();
    let limit = Limit::of(plan.time_max);
    let warm_up = WARM_UP.min(plan.samples);
    let mut last = Duration::ZERO;
    for round in 0..warm_up + plan.samples {
        if limit.is_over() && round > warm_up {
            break;
        }
        let mut turn = |(_, once): &mut Operation<'_>, series: &mut Series| {
            stop.check()?;
            if plan.pause {
                clock::pause(last.clamp(PAUSE_MIN, PAUSE_MAX));
            }
            last = once()?;
            if round >= warm_up {
                series.samples.push(last);
            }
            Ok::<_, BenchError>(())
        };
        let mut turns = operations.iter_mut().zip(&mut measured);
        if round % 2 == 0 {
            turns.try_for_each(|(operation, series)| turn(operation, series))?;
        } else {
            turns.rev().try_for_each(|(operation, series)| turn(operation, series))?;
        }
    }
    Ok(measured)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    fn plan(samples: u64) -> Plan {
        Plan { samples, time_max: Duration::from_secs(60), pause: true }
    }

    #[test]
    fn operations_take_turns_forwards_and_backwards_and_the_warm_up_is_not_counted() {
        let order = RefCell::new(Vec::new());
        let note = |name| {
            order.borrow_mut().push(name);
            Ok(Duration::from_nanos(1))
        };
        let mut operations: [Operation<'_>; 2] = [("one", &mut || note("one")), ("two", &mut || note("two"))];
        let measured = measure(&mut operations, &plan(2), &Stop::default()).unwrap();
        assert_eq!(*order.borrow(), ["one", "two", "two", "one", "one", "two", "two", "one"]);
        assert!(measured.iter().all(|series| series.samples.len() == 2), "{measured:?}");
    }

    /// A signal ended the benchmark at once, and the nodes kept running.
    #[test]
    fn a_signal_ends_the_run_and_not_the_process() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let stop = Stop::at_signals(runtime.handle());
        kill_process(getpid(), Signal::TERM).unwrap();
        while stop.check().is_ok() {
            clock::pause(Duration::from_millis(1));
        }
        let ended = measure(&mut [("one", &mut || panic!("the run has ended"))], &plan(2), &stop);
        assert!(matches!(ended, Err(BenchError::Interrupted)));
    }
}
