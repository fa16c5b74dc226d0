//! `segment dump`: prints records as JSON lines.
//!
//! It prints every stored record, also an aborted one. The line of a record in a transaction says how that has ended.
//! The records of control batches are not for applications, and are not printed. A line also says if the files cannot
//! prove that raft has committed its record.

use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::ops::{ControlFlow, Range};

use indicatif::{ProgressBar, ProgressDrawTarget};
use serde::Serialize;
use serde_json::json;
use tidelog_engine::offline::{self, Dumped, Finding, LogFiles};
use tidelog_engine::storage::os::OsStorage;
use tidelog_operations::import::{Aborted, Fate};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{Offset, Partition};
use tidelog_wire::records::{Record, Records};

use super::arguments::Dump;
use super::view::{finding_json, finding_line, log_name};
use super::{find, progress};
use crate::commands::consume::format::RecordLine;
use crate::error::{CliError, Result};
use crate::output::Output;

/// A record and its log.
#[derive(Serialize)]
struct Line<'a> {
    log: &'a str,
    #[serde(flatten)]
    record: RecordLine<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<Fate>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unproven: bool,
}

/// The state of printing one log.
struct Dumping<'a> {
    out: BufWriter<io::StdoutLock<'a>>,
    files: &'a LogFiles,
    /// Read when the first transaction is found.
    aborted: Option<Result<Aborted>>,
    log: String,
    partition: Partition,
    wanted: Range<Offset>,
    left: u64,
    damaged: usize,
    failed: Option<io::Error>,
    as_json: bool,
    bar: &'a ProgressBar,
}

impl Dumping<'_> {
    fn take(&mut self, dumped: &Dumped<'_>) -> ControlFlow<()> {
        match dumped {
            Dumped::Removed { .. } => {}
            Dumped::Damage(finding) => {
                self.damaged += 1;
                self.bar.suspend(|| print_damage(finding, self.as_json));
            }
            Dumped::Batch { path, position, bytes, .. } => {
                let printed = AnyBatch::parse(bytes.clone(), BatchLimits::CAP)
                    .map_err(|error| error.to_string())
                    .and_then(|batch| self.batch(&batch));
                match printed {
                    Ok(flow) => return flow,
                    // The frame is intact, so the producer sent the batch like this.
                    Err(error) => {
                        self.damaged += 1;
                        let line = if self.as_json {
                            let byte = position.get();
                            json!({ "unreadable": { "file": path, "byte": byte, "why": error } }).to_string()
                        } else {
                            format!("unreadable: {}: batch at byte {position}: {error}", path.display())
                        };
                        self.bar.suspend(|| eprintln!("{line}"));
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn batch(&mut self, batch: &AnyBatch) -> Result<ControlFlow<()>, String> {
        let mut transaction = None;
        if batch.is_transactional() && !batch.is_control() {
            let (files, from) = (self.files, batch.base_offset().unwrap_or_default());
            let Ok(aborted) = self.aborted.get_or_insert_with(|| Ok(Aborted::find(&OsStorage, files, from)?))
            else {
                return Ok(ControlFlow::Break(()));
            };
            transaction = Some(aborted.fate(batch));
        }
        for record in Records::of(batch).map_err(|error| error.to_string())? {
            let record = record.map_err(|error| error.to_string())?;
            if !self.wanted.contains(&record.offset) {
                continue;
            }
            if self.left == 0 || self.failed.is_some() {
                return Ok(ControlFlow::Break(()));
            }
            self.left -= 1;
            self.failed = self.record(&record, transaction).err();
            if self.left == 0 {
                // Stop before anything after the last requested record is read.
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn record(&mut self, record: &Record, transaction: Option<Fate>) -> io::Result<()> {
        let unproven = self.files.is_unproven(record.offset);
        let line = Line {
            log: &self.log,
            record: RecordLine { partition: self.partition, record },
            transaction,
            unproven,
        };
        serde_json::to_writer(&mut self.out, &line)?;
        self.out.write_all(b"\n")
    }
}

pub(crate) fn run(dump: &Dump, output: &Output) -> Result<()> {
    let target = find(&dump.path)?;
    output.set_answered();
    let mut damaged = target.findings.len();
    for finding in &target.findings {
        print_damage(finding, output.is_json());
    }
    let bar = progress(output, target.bytes(), "reading");
    if io::stdout().is_terminal() {
        // The records are printed to the same terminal and would overwrite the bar.
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    for files in &target.logs {
        damaged += of_log(dump, files, output.is_json(), &bar)?;
    }
    bar.finish_and_clear();
    if damaged == 0 { Ok(()) } else { Err(CliError::Damaged { ranges: damaged }) }
}

/// Prints a damaged range to standard error.
fn print_damage(finding: &Finding, as_json: bool) {
    if as_json {
        eprintln!("{}", json!({ "damaged": finding_json(finding) }));
    } else {
        eprintln!("damaged: {}", finding_line(finding));
    }
}

/// Prints the records of one log. Returns the number of damaged ranges.
fn of_log(dump: &Dump, files: &LogFiles, as_json: bool, bar: &ProgressBar) -> Result<usize> {
    let wanted = Offset(dump.from)..Offset(u64::MAX);
    let mut dumping = Dumping {
        out: BufWriter::new(io::stdout().lock()),
        files,
        aborted: None,
        log: log_name(files.log, &files.dir),
        partition: files.log.map(|log| log.partition).unwrap_or_default(),
        wanted: wanted.clone(),
        left: dump.max.unwrap_or(u64::MAX),
        damaged: 0,
        failed: None,
        as_json,
        bar,
    };
    if dumping.left > 0 {
        let out = &mut |dumped: Dumped<'_>| dumping.take(&dumped);
        offline::dump(&OsStorage, files, &wanted, &mut |bytes| bar.inc(bytes), out)?;
    }
    dumping.aborted.take().transpose()?;
    let written = dumping.failed.map_or(Ok(()), Err).and_then(|()| dumping.out.flush());
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::File { path: "standard output".into(), action: "write to it", source: error })
        }
        Ok(()) | Err(_) => Ok(dumping.damaged),
    }
}
