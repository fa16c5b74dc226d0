//! Wrong clocks for real nodes. A preloaded library shifts the time of day, and leaves the monotonic clock alone.
//!
//! It reads the shift from a file in the node's folder at each call. So a change takes effect at once, and outlasts a restart.

#![expect(clippy::disallowed_methods, reason = "writes the files of test clusters")]

use std::fs;
use std::io;
use std::path::Path;

use tidelog_tools::files::failed;
use tokio::process::Command;

use super::Cluster;
use crate::error::{ChaosError, Result};

/// In C, because Rust needs `unsafe` for this.
const SOURCE: &str = r#"
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (syscall(SYS_clock_gettime, clock, now) != 0) return -1;
    if (clock != CLOCK_REALTIME) return 0;
    int before = errno, file = open("clock-shift", O_RDONLY | O_CLOEXEC);
    if (file >= 0) {
        int64_t seconds;
        if (read(file, &seconds, sizeof seconds) == sizeof seconds) now->tv_sec += seconds;
        close(file);
    }
    errno = before;
    return 0;
}
"#;

impl Cluster {
    /// Compiles the library in `dir`. The nodes that start from now on load it.
    pub(crate) async fn allow_wrong_clocks(&mut self, dir: &Path) -> Result<()> {
        let source = std::path::absolute(dir.join("clock.c")).map_err(failed(dir, "find it"))?;
        let library = source.with_extension("so");
        fs::write(&source, SOURCE).map_err(failed(&source, "write it"))?;

        let status =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status().await;
        status
            .and_then(|status| {
                status.success().then_some(()).ok_or_else(|| io::Error::other(status.to_string()))
            })
            .map_err(ChaosError::Compiler)?;
        self.preload = Some(library);
        Ok(())
    }

    /// Sets how far the clock of a node is ahead of the true time.
    pub(crate) fn shift_clock(&self, node: u64, seconds: i64) -> Result<()> {
        let path = self.layout.data_dir(node).with_file_name("clock-shift");
        let new = path.with_extension("new");
        let written = fs::write(&new, seconds.to_ne_bytes()).and_then(|()| fs::rename(&new, &path));
        Ok(written.map_err(failed(&path, "write it"))?)
    }
}
