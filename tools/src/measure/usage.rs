//! What a process uses, according to `/proc`.

#![expect(clippy::disallowed_methods, reason = "the kernel reports the state of a process in files")]

use std::time::Duration;
use std::{fs, io};

/// The kernel reports CPU time in this unit on every Linux system.
const TICK: Duration = Duration::from_millis(10);

/// Resident memory in KiB.
///
/// # Errors
/// If the process has ended.
pub fn resident_kib(pid: u32) -> io::Result<u64> {
    field(&fs::read_to_string(format!("/proc/{pid}/status"))?, "VmRSS:")
}

/// Bytes written to files so far, in whole pages.
///
/// # Errors
/// As [`resident_kib`].
pub fn written_bytes(pid: u32) -> io::Result<u64> {
    field(&fs::read_to_string(format!("/proc/{pid}/io"))?, "write_bytes:")
}

/// User and system time so far.
///
/// # Errors
/// As [`resident_kib`].
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    fs::read_to_string(format!("/proc/{pid}/stat")).map(|stat| TICK * cpu_ticks(&stat))
}

fn field(text: &str, name: &str) -> io::Result<u64> {
    let number = |line: &str| line.strip_prefix(name)?.split_ascii_whitespace().next()?.parse().ok();
    text.lines().find_map(number).ok_or_else(|| io::Error::other(format!("/proc has no `{name}`")))
}

/// Fields 14 and 15. They are counted from the end of the program's name, which may contain anything.
fn cpu_ticks(stat: &str) -> u32 {
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_ascii_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u32>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_cpu_time_are_read_from_proc() {
        assert_eq!(field("Name:\tx\nVmRSS:\t   20480 kB\nThreads: 1\n", "VmRSS:").unwrap(), 20_480);
        assert!(field("Name:\tx\n", "VmRSS:").is_err());
        let stat = "7 (a b) c) S 1 1 1 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 9 0 1 1 1";
        assert_eq!(cpu_ticks(stat), 300);
    }
}
