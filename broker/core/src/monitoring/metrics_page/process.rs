//! Standard dashboards expect the processor time, memory and open files of a process. This module exports
//! them under the names that Prometheus's own client libraries use.
//!
//! The values come from `/proc` of Linux. Without `/proc`, the page lacks them.

use std::fs;
use std::time::Duration;

use procfs::{CurrentSI as _, KernelStats};
use prometheus_client::metrics::counter::ConstCounter;
use rustix::process::{Resource, getrlimit};
use tidelog_consensus::metrics::{Registry, register};
use tidelog_wire::lengths::wide;

use super::samples::Samples;

#[derive(Debug)]
pub(super) struct Process {
    cpu: Duration,
    /// Seconds since 1970.
    started: u64,
    resident_bytes: u64,
    virtual_bytes: u64,
    threads: u64,
    open_files: Option<u64>,
}

/// May block.
pub(super) fn read() -> Option<Process> {
    // First, because `process` is an open file itself.
    let open_files = open_files();
    let process = procfs::process::Process::myself().ok()?;
    let stat = process.stat().ok()?;
    let booted = KernelStats::current().ok()?.btime;
    let time = |ticks: u64| Duration::from_millis(ticks.saturating_mul(1_000) / procfs::ticks_per_second());
    Some(Process {
        cpu: time(stat.utime.saturating_add(stat.stime)),
        started: booted.saturating_add(time(stat.starttime).as_secs()),
        resident_bytes: process.statm().ok()?.resident.saturating_mul(procfs::page_size()),
        virtual_bytes: stat.vsize,
        threads: stat.num_threads.unsigned_abs(),
        open_files,
    })
}

/// Not `fd_count` of `procfs`, which also counts the files that it opens for the count.
#[expect(
    clippy::disallowed_methods,
    reason = "this folder describes the real process, and only the page reads it"
)]
fn open_files() -> Option<u64> {
    // From Linux 6.2 on, the size of the folder is the number of its entries.
    let counted = fs::metadata("/proc/self/fd").ok().map(|folder| folder.len()).filter(|files| *files > 0);
    counted.or_else(|| Some(wide(fs::read_dir("/proc/self/fd").ok()?.count())))
}

impl Process {
    pub(super) fn publish(&self, page: &mut Registry) {
        let help = "Processor time of the process, in user and system mode.";
        register(page, "process_cpu_seconds_total", help, ConstCounter::new(self.cpu.as_secs_f64()));
        for (name, help, value) in [
            (
                "process_start_time_seconds",
                "Start of the process, in seconds since 1970.",
                Some(self.started),
            ),
            (
                "process_resident_memory_bytes",
                "Memory of the process that is in RAM.",
                Some(self.resident_bytes),
            ),
            ("process_virtual_memory_bytes", "Address space of the process.", Some(self.virtual_bytes)),
            ("process_threads", "Threads of the process.", Some(self.threads)),
            ("process_open_fds", "Open files and sockets of the process.", self.open_files),
            ("process_max_fds", "Limit of open files and sockets.", getrlimit(Resource::Nofile).current),
        ] {
            register(page, name, help, Samples::gauge(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figures_of_this_process_are_plausible() {
        let process = read().unwrap();
        assert!((1 << 20..=process.virtual_bytes).contains(&process.resident_bytes), "{process:?}");
        assert!(
            process.started > 1_700_000_000 && process.threads > 0 && process.open_files >= Some(3),
            "{process:?}"
        );
    }
}
