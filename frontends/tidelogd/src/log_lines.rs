//! A queue for log lines, so that no thread of the node waits for standard error.
//!
//! 1. [`LogLines::push`] copies a line into a queue of [`QUEUE_BYTES_MAX`]. If the queue is full,
//!    the line is lost and counted.
//! 2. One thread writes the queue to standard error. Only this thread blocks if nobody reads
//!    standard error, as after a stopped journal, with a hung container runtime, or after Ctrl-S in
//!    a terminal.
//! 3. Once standard error accepts lines again, a line reports the number of lost lines. `/metrics`
//!    always reports it.
//! 4. [`LogLines::flush`] gives the thread a moment to write the last lines before the process
//!    exits.
//!
//! Not here: format and level of the lines (`crate::logs`).

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Size of the queue: some thousand lines.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// Longest wait for the last lines before the process exits.
const FLUSH_MAX: Duration = Duration::from_secs(1);
/// Pause before a retry, if standard error is non-blocking and its buffer is full.
const RETRY_EVERY: Duration = Duration::from_millis(20);

/// The queue of this process.
pub(crate) static LOG_LINES: LogLines = LogLines::new();

/// A queue of lines with one writer.
#[derive(Debug)]
pub(crate) struct LogLines {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    queue: Vec<u8>,
    /// Whether the writer is writing lines that it took from the queue.
    writing: bool,
    lost: u64,
}

impl LogLines {
    const fn new() -> Self {
        let state = State { queue: Vec::new(), writing: false, lost: 0 };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Queues a line, which must end with a line feed, or counts it as lost. Never waits for the
    /// writer.
    pub(crate) fn push(&self, line: &[u8]) {
        let mut state = self.state();
        if state.queue.len().saturating_add(line.len()) > QUEUE_BYTES_MAX {
            state.lost = state.lost.saturating_add(1);
            return;
        }
        state.queue.extend_from_slice(line);
        self.changed.notify_all();
    }

    /// Number of lines lost since the process started.
    pub(crate) fn lost(&self) -> u64 {
        self.state().lost
    }

    /// Waits until all lines are written, at most [`FLUSH_MAX`]. Returns whether all lines were
    /// written.
    pub(crate) fn flush(&self) -> bool {
        let waiting = |state: &mut State| state.writing || !state.queue.is_empty();
        !self.changed.wait_while_for(&mut self.state(), waiting, FLUSH_MAX).timed_out()
    }

    /// Writes lines to `out` until the process exits. After a successful write it calls `tell_lost`
    /// with the number of lost lines, if that has risen.
    pub(crate) fn write_to(&self, mut out: impl Write, tell_lost: impl Fn(u64)) {
        let mut told = 0;
        loop {
            let mut takes_lines = true;
            for line in self.take().split_inclusive(|byte| *byte == b'\n') {
                takes_lines = write_whole(&mut out, line).is_ok();
                if !takes_lines {
                    let mut state = self.state();
                    state.lost = state.lost.saturating_add(1);
                }
            }

            let lost = self.lost();
            if takes_lines && lost > told {
                told = lost;
                tell_lost(lost);
            }
            self.state().writing = false;
            self.changed.notify_all();
        }
    }

    /// Waits until the queue has a line, and takes all lines.
    fn take(&self) -> Vec<u8> {
        let mut state = self.state();
        self.changed.wait_while(&mut state, |state| state.queue.is_empty());
        state.writing = true;
        std::mem::take(&mut state.queue)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Writes a line with one call if the system accepts it completely, so that lines of several
/// processes do not mix.
fn write_whole(out: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match out.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => line = line.get(written..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::park_timeout(RETRY_EVERY),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    /// Nobody reads standard error for a while. Then the queued lines arrive in order, and one line
    /// reports the lost ones.
    #[test]
    fn lines_that_nobody_reads_are_counted_and_told_of_once_somebody_reads() {
        static LINES: LogLines = LogLines::new();
        let (reader, writer) = io::pipe().unwrap();
        std::thread::spawn(|| {
            LINES.write_to(writer, |lost| LINES.push(format!("lost {lost}\n").as_bytes()));
        });

        let line = [&[b'x'; 1023][..], b"\n"].concat();
        LINES.push(b"first\n");
        // Twice the size of the queue, which also fills every pipe.
        (0..4096).for_each(|_| LINES.push(&line));
        let lost = LINES.lost();
        assert!(lost > 0 && !LINES.flush(), "nothing waits for a reader for long");

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        assert_eq!(lines.next().as_deref(), Some("first"));
        // If the queue is full, the report itself is lost and counted by the next report.
        let told = lines.find_map(|line| line.strip_prefix("lost ")?.parse::<u64>().ok()).unwrap();
        assert!(told == lost || told == lost + 1, "{told} instead of {lost}");
        assert!(LINES.flush(), "all is written");
    }

    /// Standard error was closed, as after the end of the program that read the pipe.
    #[test]
    fn lines_that_nobody_will_read_are_counted() {
        static LINES: LogLines = LogLines::new();
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        std::thread::spawn(|| LINES.write_to(writer, |_| ()));
        LINES.push(b"a\nb\n");
        assert!(LINES.flush());
        assert_eq!(LINES.lost(), 2);
    }
}
