//! The watchdog can watch only the work that it knows. This wrapper of the executor registers all threads,
//! all blocking work, and every task that a watched task starts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::{Kind, Pace, Progress, Watchdog, WatchedTask, name_task};
use crate::runtime::executor::{Executor, Job, NextStep, NodeThread};
use crate::runtime::fatal::FatalHook;

impl Watchdog {
    /// Returns `inner` with this watchdog.
    pub(crate) fn executor(self: &Arc<Self>, inner: Arc<dyn Executor>) -> Arc<dyn Executor> {
        Arc::new(WatchedExecutor { inner, watchdog: Arc::clone(self) })
    }

    /// Watches `task` under this name. Spawn the result as a task of its own, on any executor.
    pub fn watch(
        self: &Arc<Self>,
        name: &'static str,
        pace: Pace,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Job {
        let watchdog = Arc::clone(self);
        let task = Box::pin(task);
        Box::pin(async move {
            if WatchedTask::current().is_some() {
                name_task(name, pace);
                task.await;
            } else {
                polled(watchdog.add(name, Kind::Task(pace), None), task).await;
            }
        })
    }
}

fn polled(watched: Arc<WatchedTask>, mut job: Job) -> Job {
    Box::pin(std::future::poll_fn(move |context| watched.run(|| job.as_mut().poll(context))))
}

#[derive(Debug)]
struct WatchedExecutor {
    inner: Arc<dyn Executor>,
    watchdog: Arc<Watchdog>,
}

impl WatchedExecutor {
    /// New work of the calling task. Threads have none: they spawn only to pass answers on, for each append.
    fn work_of_caller(&self) -> Option<Arc<WatchedTask>> {
        let caller = WatchedTask::current()?;
        let Progress { name, kind, .. } = *caller.progress.lock();
        let owner = match kind {
            Kind::Thread => return None,
            Kind::Task(_) => Some(Arc::clone(&caller.progress)),
            Kind::Work => caller.owner.clone(),
        };
        Some(self.watchdog.add(name, Kind::Work, owner))
    }
}

impl Executor for WatchedExecutor {
    fn spawn(&self, task: Job) {
        self.inner.spawn(match self.work_of_caller() {
            Some(watched) => polled(watched, task),
            None => task,
        });
    }

    fn spawn_blocking(&self, work: Job) {
        let watched =
            self.work_of_caller().unwrap_or_else(|| self.watchdog.add("file work", Kind::Work, None));
        self.inner.spawn_blocking(polled(watched, work));
    }

    fn spawn_thread(
        &self,
        name: &'static str,
        inner: Box<dyn NodeThread>,
        fatal: &FatalHook,
    ) -> io::Result<Job> {
        let watched = self.watchdog.add(name, Kind::Thread, None);
        self.inner.spawn_thread(name, Box::new(WatchedThread { inner, watched }), fatal)
    }

    fn sleep(&self, time: Duration) -> Job {
        if let Some(caller) = WatchedTask::current() {
            let until = self.watchdog.clock.now().saturating_add(time);
            let mut progress = caller.progress.lock();
            progress.sleeps_until = progress.sleeps_until.max(until);
        }
        self.inner.sleep(time)
    }

    fn defers_work(&self) -> bool {
        self.inner.defers_work()
    }
}

struct WatchedThread {
    inner: Box<dyn NodeThread>,
    watched: Arc<WatchedTask>,
}

impl NodeThread for WatchedThread {
    fn step(&mut self) -> NextStep {
        let next = self.watched.run(|| self.inner.step());
        let mut progress = self.watched.progress.lock();
        progress.sleeps_until = progress.last_sign.saturating_add(match next {
            NextStep::Now => Duration::ZERO,
            NextStep::Within(time) => time,
            NextStep::Never => Duration::MAX,
        });
        next
    }

    fn wait(&mut self, limit: Duration) -> bool {
        self.inner.wait(limit)
    }
}
