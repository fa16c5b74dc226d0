//! Processor time, memory and files of this process, with the names that Prometheus's own clients use.
//!
//! Linux has them in `/proc`. Without it, the page lacks them.
#![expect(
    clippy::disallowed_methods,
    reason = "these files describe the real process, and only the page reads them"
)]

use std::fs;
use std::time::Duration;

use prometheus_client::metrics::counter::ConstCounter;
use rustix::process::{Resource, getrlimit};
use tidelog_consensus::metrics::{Registry, register};
use tidelog_wire::lengths::wide;

use super::samples::Samples;

/// Length of a clock tick in `/proc`, on all supported processors.
const TICK_MS: u64 = 10;

#[derive(Debug, PartialEq, Eq)]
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
    let text = |path| fs::read_to_string(path).ok();
    let process = parse(&text("/proc/self/stat")?, &text("/proc/self/status")?, &text("/proc/stat")?)?;
    // From Linux 6.2 on, the size of the directory is the number of its entries.
    let counted = fs::metadata("/proc/self/fd").ok().map(|folder| folder.len()).filter(|files| *files > 0);
    let open_files = counted.or_else(|| Some(wide(fs::read_dir("/proc/self/fd").ok()?.count())));
    Some(Process { open_files, ..process })
}

fn parse(stat: &str, status: &str, system: &str) -> Option<Process> {
    // Field 2 is the name of the program in brackets, which may contain anything.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let named = |text: &str, name: &str| {
        text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some(Process {
        cpu: Duration::from_millis(field(14)?.saturating_add(field(15)?).saturating_mul(TICK_MS)),
        started: named(system, "btime")?.saturating_add(field(22)?.saturating_mul(TICK_MS) / 1_000),
        resident_bytes: named(status, "VmRSS:")?.saturating_mul(1_024),
        virtual_bytes: field(23)?,
        threads: field(20)?,
        open_files: None,
    })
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
    fn the_fields_are_found_behind_any_name_of_the_program() {
        let stat = "7 (a) 1 (b) S 1 7 7 0 -1 4194304 90 0 0 0 150 25 0 0 20 0 9 0 1250 8192 3 0";
        let (cpu, open_files) = (Duration::from_millis(1_750), None);
        let expected = Process {
            cpu,
            started: 112,
            resident_bytes: 12_288,
            virtual_bytes: 8_192,
            threads: 9,
            open_files,
        };
        assert_eq!(parse(stat, "Name:\ta\nVmRSS:\t  12 kB\n", "cpu 1 2\nbtime 100\n"), Some(expected));
    }
}
