//! What a process uses, according to `/proc`.

use std::time::Duration;

use procfs::ProcResult;
use procfs::process::Process;

/// Resident memory in KiB.
///
/// # Errors
/// If the process has ended.
pub fn resident_kib(pid: u32) -> ProcResult<u64> {
    Ok(process(pid)?.statm()?.resident * procfs::page_size() / 1024)
}

/// User and system time so far.
///
/// # Errors
/// As [`resident_kib`].
pub fn cpu_time(pid: u32) -> ProcResult<Duration> {
    let stat = process(pid)?.stat()?;
    Ok(Duration::from_millis((stat.utime + stat.stime) * 1000 / procfs::ticks_per_second()))
}

fn process(pid: u32) -> ProcResult<Process> {
    Process::new(pid.cast_signed())
}
