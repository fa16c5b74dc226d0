//! The thread that answers the requests of admin HTTP, except probes and the appends of applications.
//!
//! A page about 10,000 partitions takes a processor for many milliseconds. On a network thread that would delay
//! `/healthz` and the appends of clients. With one thread of their own, all callers together take at most one
//! processor.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Most threads for passwords, the store and other work that blocks.
const BLOCKING_MAX: usize = 8;

/// The thread ends with all its tasks when this value is dropped.
#[derive(Debug)]
pub(super) struct Worker {
    handle: Handle,
    /// Present until the drop.
    runtime: Option<Runtime>,
}

impl Worker {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.enable_all().worker_threads(1).max_blocking_threads(BLOCKING_MAX).thread_name("admin");
        let runtime = builder.build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(super) fn handle(&self) -> Handle {
        self.handle.clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // A plain drop would block the calling task.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
