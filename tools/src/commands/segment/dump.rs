//! `segment dump`: prints records as JSON lines.
//!
//! It prints every stored record, also an aborted one. The line of a record in a transaction says how that has ended.
//! The records of control batches are not for applications, and are not printed. A line also says if the files cannot
//! prove that raft has committed its record.
//!
//! A batch that cannot be decrypted is not damage. It is reported with its own error, and the command fails at the end.

use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::ops::{ControlFlow, Range};

use indicatif::{ProgressBar, ProgressDrawTarget};
use serde::Serialize;
use serde_json::json;
use tidelog_engine::encryption::key_file::KeyFiles;
use tidelog_engine::encryption::{ChannelKeys, KeyError, MasterKeys};
use tidelog_engine::offline::{self, DumpItem, Finding, LogFiles};
use tidelog_engine::storage::os::OsStorage;
use tidelog_operations::import::{Fate, UncommittedTransactions};
use tidelog_wire::batch::{AnyBatch, BatchLimits, StoredBatch};
use tidelog_wire::ids::{Offset, Partition};
use tidelog_wire::records::{Record, Records};

use super::arguments::Dump;
use super::view::{finding_json, finding_line, log_name, log_text};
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

/// The keys of one log, as far as the master keys open them.
struct Keys<'a> {
    masters: &'a MasterKeys,
    files: KeyFiles,
    opened: ChannelKeys,
}

impl<'a> Keys<'a> {
    fn of(log: &LogFiles, masters: &'a MasterKeys) -> Result<Self> {
        let files = log.key_files(&OsStorage)?;
        let opened = files.keys.iter().filter_map(|key| masters.open(key).ok()).collect();
        Ok(Self { masters, files, opened })
    }

    fn decrypt(&self, batch: &StoredBatch) -> Result<AnyBatch, KeyError> {
        self.opened.decrypt(batch.clone()).map_err(|error| {
            let of_batch = self.files.keys.iter().copied().filter(|key| Some(key.id) == batch.key_id());
            self.masters.open_all(&Vec::from_iter(of_batch)).err().unwrap_or(error)
        })
    }
}

/// The state of printing one log.
struct LogPrinter<'a> {
    out: BufWriter<io::StdoutLock<'a>>,
    files: &'a LogFiles,
    keys: Keys<'a>,
    /// Why the latest batch that stayed encrypted did so, and the offset after it.
    encrypted: Option<(KeyError, Offset)>,
    /// Read when the first transaction is found.
    aborted: Option<Result<UncommittedTransactions>>,
    log: String,
    partition: Partition,
    wanted: Range<Offset>,
    left: u64,
    damaged: usize,
    failed: Option<io::Error>,
    as_json: bool,
    bar: &'a ProgressBar,
}

impl LogPrinter<'_> {
    fn take(&mut self, dumped: &DumpItem<'_>) -> ControlFlow<()> {
        match dumped {
            DumpItem::Removed { .. } => {}
            DumpItem::Damage(finding) => {
                self.damaged += 1;
                self.bar.suspend(|| print_damage(finding, self.as_json));
            }
            DumpItem::Batch { path, position, bytes, .. } => {
                let printed = StoredBatch::parse(bytes.clone(), BatchLimits::CAP)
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

    /// Reports the first batch of each run that has the same error.
    fn skip_encrypted(&mut self, batch: &StoredBatch, error: KeyError) {
        let log = &self.log;
        let offset = batch.base_offset().unwrap_or_default();
        if self.encrypted.as_ref().is_none_or(|(before, end)| (before, *end) != (&error, offset)) {
            let line = if self.as_json {
                json!({ "encrypted": { "log": log, "offset": offset, "why": error.to_string() } }).to_string()
            } else {
                let log = log_text(self.files.log, &self.files.dir);
                format!("encrypted: {log} from offset {offset}: {error}")
            };
            self.bar.suspend(|| eprintln!("{line}"));
        }
        self.encrypted = Some((error, batch.last_offset().unwrap_or_default().plus(1)));
    }

    fn batch(&mut self, batch: &StoredBatch) -> Result<ControlFlow<()>, String> {
        let plain = match self.keys.decrypt(batch) {
            Ok(plain) => plain,
            Err(error) => {
                self.skip_encrypted(batch, error);
                return Ok(ControlFlow::Continue(()));
            }
        };

        let mut transaction = None;
        if batch.is_transactional() && !batch.is_control() {
            let files = self.files;
            let from = batch.base_offset().unwrap_or_default();
            let Ok(aborted) = self
                .aborted
                .get_or_insert_with(|| Ok(UncommittedTransactions::find(&OsStorage, files, from)?))
            else {
                return Ok(ControlFlow::Break(()));
            };
            transaction = Some(aborted.fate(batch));
        }

        for record in Records::of(plain).map_err(|error| error.to_string())? {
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
    let masters = dump.keys.load()?;
    output.set_answered();

    let mut damaged = target.findings.len();
    let mut encrypted = None;
    for finding in &target.findings {
        print_damage(finding, output.is_json());
    }

    let bar = progress(output, target.bytes(), "reading");
    if io::stdout().is_terminal() {
        // The records are printed to the same terminal and would overwrite the bar.
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }

    for files in &target.logs {
        let (ranges, error) = of_log(dump, files, &masters, output.is_json(), &bar)?;
        damaged += ranges;
        encrypted = encrypted.or(error);
    }

    bar.finish_and_clear();
    match encrypted {
        Some(error) => Err(error.into()),
        None if damaged > 0 => Err(CliError::Damaged { ranges: damaged }),
        None => Ok(()),
    }
}

/// Prints a damaged range to standard error.
fn print_damage(finding: &Finding, as_json: bool) {
    if as_json {
        eprintln!("{}", json!({ "damaged": finding_json(finding) }));
    } else {
        eprintln!("damaged: {}", finding_line(finding));
    }
}

/// Prints the records of one log. Returns the number of damaged ranges, and why records stayed encrypted.
fn of_log(
    dump: &Dump,
    files: &LogFiles,
    masters: &MasterKeys,
    as_json: bool,
    bar: &ProgressBar,
) -> Result<(usize, Option<KeyError>)> {
    let wanted = Offset(dump.from)..Offset(u64::MAX);
    let mut dumping = LogPrinter {
        out: BufWriter::new(io::stdout().lock()),
        files,
        keys: Keys::of(files, masters)?,
        encrypted: None,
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
        let out = &mut |dumped: DumpItem<'_>| dumping.take(&dumped);
        offline::dump(&OsStorage, files, &wanted, &mut |bytes| bar.inc(bytes), out)?;
    }

    dumping.aborted.take().transpose()?;
    let written = dumping.failed.map_or(Ok(()), Err).and_then(|()| dumping.out.flush());
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::File { path: "standard output".into(), action: "write to it", source: error })
        }
        Ok(()) | Err(_) => Ok((dumping.damaged, dumping.encrypted.map(|(error, _)| error))),
    }
}
