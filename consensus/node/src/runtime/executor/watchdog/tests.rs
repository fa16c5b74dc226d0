//! Tasks that hang, crawl, sleep and panic, under a clock that the test moves.

use std::path::Path;
use std::task::{Context, Waker};

use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_wire::ids::TimestampMs;

use super::*;
use crate::runtime::executor::{Executor, TokioExecutor};

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
struct TestClock(Mutex<Duration>);

impl Clock for TestClock {
    fn now(&self) -> Duration {
        *self.0.lock()
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(0)
    }
}

#[derive(Clone)]
struct World {
    clock: Arc<TestClock>,
    watchdog: Arc<Watchdog>,
    executor: Arc<dyn Executor>,
}

impl World {
    fn new() -> Self {
        let clock = Arc::<TestClock>::default();
        let watchdog = Watchdog::new(Arc::<TestClock>::clone(&clock));
        Self { clock, executor: watchdog.executor(Arc::new(TokioExecutor::current())), watchdog }
    }

    fn stalls_after(&self, time: Duration) -> Vec<(&'static str, StallCause)> {
        *self.clock.0.lock() += time;
        self.watchdog.stalls().into_iter().map(|stall| (stall.task, stall.cause)).collect()
    }
}

#[tokio::test]
async fn hours_of_slow_file_operations_are_progress_and_one_that_hangs_is_not() {
    let world = World::new();
    let storage = Watchdog::storage(SimDisk::new(1).storage());
    let World { watchdog, executor, .. } = world.clone();
    let (go, gone) = tokio::sync::oneshot::channel();
    let (end, ended) = tokio::sync::oneshot::channel();
    let work = async move {
        gone.await.unwrap();
        for _ in 0..1_000 {
            storage.list(Path::new("/")).unwrap();
            assert_eq!(world.stalls_after(Duration::from_secs(29)), []);
        }

        let stalls = files::during("sync a file", || world.stalls_after(DISK_MAX));
        assert_eq!(stalls, [("compaction", StallCause::Disk(DISK_MAX, "sync a file"))]);
        assert_eq!(world.stalls_after(Duration::ZERO), []);
        end.send(()).unwrap();
    };

    let task = async move { executor.start_blocking(work).await.unwrap() };
    let mut task = watchdog.watch("compaction", Pace::Regular, task);
    assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    go.send(()).unwrap();
    // A poll of the task while the work moves the clock would seem to take hours.
    ended.await.unwrap();
    task.await;
}

#[tokio::test]
async fn only_a_regular_task_must_wake_and_not_before_its_sleep_ends() {
    let world = World::new();
    let tasks = [("retention", Pace::Regular), ("events", Pace::OnDemand)].map(|(name, pace)| {
        let executor = Arc::clone(&world.executor);
        let mut task = world.watchdog.watch(name, pace, async move { executor.sleep(HOUR).await });
        assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        task
    });

    assert_eq!(world.stalls_after(HOUR), []);
    assert_eq!(world.stalls_after(SILENCE_MAX), [("retention", StallCause::Silent(SILENCE_MAX))]);
    drop(tasks);
    assert_eq!(world.stalls_after(HOUR), []);
}

#[tokio::test]
async fn a_task_that_has_panicked_stays_stalled() {
    let world = World::new();
    tokio::spawn(world.watchdog.watch("timers", Pace::Regular, async { panic!("a bug") })).await.unwrap_err();
    assert_eq!(world.stalls_after(Duration::ZERO), [("timers", StallCause::Panicked)]);
}

#[tokio::test]
async fn a_thread_hangs_also_outside_of_the_storage() {
    let world = World::new();
    let stalls = world.watchdog.add("log-writer", Kind::Thread, None).run(|| world.stalls_after(DISK_MAX));
    assert_eq!(stalls, [("log-writer", StallCause::Silent(DISK_MAX))]);
}

/// Regression: a task that failed and retried for ever counted as alive.
#[tokio::test]
async fn only_failures_without_a_success_between_them_are_a_stall_and_only_while_they_are_retried() {
    let world = World::new();
    let minute = Duration::from_secs(60);
    let task = world.watchdog.add("compaction", Kind::Task(Pace::OnDemand), None);
    let attempt = |error: Option<&str>| {
        task.run(|| {
            failures::note_attempt("compaction", "log 1", error);
            failures::note_attempt("compaction", "log 2", None::<&str>);
        });
        world.stalls_after(minute)
    };

    let refused = Some("refused");
    for error in [refused, refused, None, refused, refused] {
        assert_eq!(attempt(error), []);
    }

    assert_eq!(
        attempt(refused),
        [("compaction", StallCause::Failing(2 * minute, "log 1: refused".to_owned()))]
    );
    assert_eq!(world.stalls_after(2 * minute), [], "the log may be deleted");
    assert_eq!(attempt(refused).len(), 1);
    assert_eq!(attempt(None), []);
}

/// Regression: compaction waited for the scrub of a large damaged log, and counted as stalled. The advice was a restart,
/// which began the scrub again.
#[tokio::test]
async fn a_task_that_waits_behind_another_one_is_not_stalled() {
    let world = World::new();
    let (release, turn) = tokio::sync::oneshot::channel::<()>();
    let mut task = world.watchdog.watch("compaction", Pace::Regular, async move {
        behind_other_task(turn).await.unwrap();
        std::future::pending::<()>().await;
    });
    assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(world.stalls_after(HOUR), []);

    release.send(()).unwrap();
    assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(world.stalls_after(HOUR), [("compaction", StallCause::Silent(HOUR))]);
}
