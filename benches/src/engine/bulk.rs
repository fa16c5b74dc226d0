//! Throughput in bytes: appends without a sync beside the same writes, and warm reads beside the
//! same reads.
//!
//! - Appends 1,000 records of 1 KiB as one batch, as 1,000 batches in one call, and as 1,000
//!   batches one by one. Beside each, the bytes of the batches are written to a file with as many
//!   system calls. Both files grow and are not synced. No segment ends meanwhile, which would sync
//!   it.
//! - Reads a log from start to end in chunks, warm, and verifies each batch. Beside it, plain reads
//!   of the same size read the same file into one buffer, a third of the file away, so that neither
//!   profits from the other's processor cache. Another third away, the same with a CRC32C of all
//!   bytes: the least work of a reader that verifies.

#![expect(clippy::disallowed_methods, reason = "owns the files that writing and reading are measured with")]

use std::fs::{File, OpenOptions};
use std::hint::black_box;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crc_fast::crc32_iscsi;
use tidelog_engine::embedded::{BatchLog, LogConfig};
use tidelog_engine::log::LogReader;
use tidelog_engine::storage::os::OsStorage;
use tidelog_tools::payload::Payload;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::Offset;
use tidelog_wire::limits::{KIB, MIB};

use super::ours;
use crate::clock;
use crate::error::{Doing as _, Result};
use crate::report::Rate;
use crate::rounds::{Operation, Plan, Stop, measure};

/// Records in one operation.
const RECORDS: usize = 1000;
/// More than the benchmark appends.
const SEGMENT_BYTES: u64 = 1 << 30;
const READ_BYTES: u64 = 192 << 20;
/// Parts that the engine writes with one system call, two for each batch.
const BATCHES_A_CALL: usize = 512;

/// Measures appends, then reads. Its data is in `folder`.
pub(super) fn measure_all(folder: &Path, rounds: u64, stop: &Stop) -> Result<Vec<Rate>> {
    let plan = Plan { samples: rounds, time_max: Duration::from_secs(120), pause: false };
    let one = Payload::new(RECORDS, KIB)?.batch;
    let small = Payload::new(1, KIB)?.batch;
    let mut rates = Vec::new();
    let shapes = [
        (["append: 1 batch of 1000 x 1 KiB", "raw write 1"], vec![one.clone()], RECORDS),
        (
            ["append: 1000 batches of 1 KiB, together", "raw write 2"],
            vec![small.clone(); RECORDS],
            BATCHES_A_CALL,
        ),
        (["append: 1000 batches of 1 KiB, one by one", "raw write 3"], vec![small.clone(); RECORDS], 1),
    ];
    for (at, (names, batches, batches_a_call)) in shapes.into_iter().enumerate() {
        let mut ours = Appends::open(&folder.join(format!("bulk-{at}")), &batches, batches_a_call)?;
        let mut raw = RawWrites::open(&folder.join(format!("raw-{at}")), &batches, batches_a_call)?;
        let mut operations: [Operation<'_>; 2] =
            [(names[0], &mut || ours.once()), (names[1], &mut || raw.once())];
        let series = measure(&mut operations, &plan, stop)?;
        rates.push(Rate::of(&series, ours.bytes, ours.bytes)?);
    }
    let chunks = [
        (["read: batches of 1000 KiB, 1 MiB at once", "raw read 1"], &one, MIB),
        (["read: batches of 1 KiB, 1 MiB at once", "raw read 2"], &small, MIB),
        (["read: batches of 1 KiB, 64 KiB at once", "raw read 3"], &small, 64 * KIB),
    ];
    for (at, (names, batch, chunk)) in chunks.into_iter().enumerate() {
        let dir = folder.join(format!("read-{at}"));
        let mut ours = Reads::open(&dir, batch, chunk)?;
        let segment = segment_path(&dir);
        let mut raw = RawReads::open(&segment, chunk, 1)?;
        let mut checked = RawReads { checked: true, ..RawReads::open(&segment, chunk, 2)? };
        let chunks = u64::try_from(MIB / chunk).unwrap_or(1);
        let plan = Plan { samples: rounds.saturating_mul(chunks), ..plan };
        let mut operations: [Operation<'_>; 3] = [
            (names[0], &mut || ours.once()),
            (names[1], &mut || raw.once()),
            ("raw read, checked", &mut || checked.once()),
        ];
        let series = measure(&mut operations, &plan, stop)?;
        rates.push(Rate::of(&series, ours.bytes / ours.reads, wide_float(chunk))?);
    }
    Ok(rates)
}

fn segment_path(dir: &Path) -> PathBuf {
    dir.join("logs/1/0").join(format!("{:020}.seg", 0))
}

/// Appends without a sync.
struct Appends {
    log: BatchLog,
    batches: Vec<Batch>,
    one_by_one: bool,
    /// Bytes of all batches of one operation.
    bytes: f64,
}

impl Appends {
    fn open(dir: &Path, batches: &[Batch], a_call: usize) -> Result<Self> {
        let config = LogConfig { segment_bytes: SEGMENT_BYTES, ..LogConfig::default() };
        let logs = ours::embedded(dir, Arc::new(OsStorage), config, 1)?;
        let log = logs.into_iter().next().ok_or("there is none").doing("open a log")?;
        let bytes = batches.iter().map(|batch| wide_float(batch.bytes().len())).sum();
        Ok(Self { log, batches: batches.to_vec(), one_by_one: a_call == 1, bytes })
    }

    fn once(&mut self) -> Result<Duration> {
        let now = clock::wall();
        let append = |batch| self.log.append(batch, now).doing("append").map(drop);
        clock::time_of(|| match self.one_by_one {
            true => self.batches.iter().try_for_each(append),
            false => self.log.append_many(&self.batches, now).doing("append").map(drop),
        })
    }
}

/// Writes the same bytes with as many system calls.
struct RawWrites {
    file: File,
    calls: Vec<Bytes>,
    position: u64,
}

impl RawWrites {
    fn open(path: &Path, batches: &[Batch], a_call: usize) -> Result<Self> {
        let mut options = OpenOptions::new();
        let file = options.create_new(true).write(true).open(path).doing("make a file")?;
        let joined = |batches: &[Batch]| {
            batches.iter().flat_map(|batch| batch.bytes().iter().copied()).collect::<Bytes>()
        };
        let calls = batches.chunks(a_call).map(joined).collect();
        Ok(Self { file, calls, position: 0 })
    }

    fn write(&mut self) -> io::Result<()> {
        for bytes in &self.calls {
            self.file.write_all_at(bytes, self.position)?;
            self.position += wide(bytes.len());
        }
        Ok(())
    }

    fn once(&mut self) -> Result<Duration> {
        clock::time_of(|| self.write()).doing("write")
    }
}

/// Reads a log from start to end.
struct Reads {
    reader: LogReader,
    next: Offset,
    chunk: usize,
    /// Bytes of all batches, also of the warm-up.
    bytes: f64,
    reads: f64,
}

impl Reads {
    fn open(dir: &Path, batch: &Batch, chunk: usize) -> Result<Self> {
        let logs = ours::embedded(dir, Arc::new(OsStorage), LogConfig::default(), 1)?;
        let log = logs.first().ok_or("there is none").doing("open a log")?;
        let some = vec![batch.clone(); (MIB / batch.bytes().len()).max(1)];
        let mut written = 0;
        while written < READ_BYTES {
            log.append_many(&some, clock::wall()).doing("append")?;
            written += some.iter().map(|batch| wide(batch.bytes().len())).sum::<u64>();
        }
        log.sync().doing("sync")?;
        Ok(Self { reader: log.reader(), next: Offset::ZERO, chunk, bytes: 0.0, reads: 0.0 })
    }

    fn once(&mut self) -> Result<Duration> {
        if self.next >= self.reader.end() {
            self.next = Offset::ZERO;
        }
        let (read, took) = clock::timed(|| self.reader.read(self.next, self.chunk));
        let read = read.doing("read")?;
        self.next = read.next;
        self.bytes += read.batches.iter().map(|batch| wide_float(batch.len())).sum::<f64>();
        self.reads += 1.0;
        Ok(took)
    }
}

/// Reads the log's file with plain system calls.
struct RawReads {
    file: File,
    buffer: Vec<u8>,
    position: u64,
    /// Whether to compute a checksum.
    checked: bool,
}

impl RawReads {
    /// Starts `thirds` thirds into the file.
    fn open(path: &Path, chunk: usize, thirds: u64) -> Result<Self> {
        let file = File::open(path).doing("open a segment")?;
        let position = READ_BYTES / 3 * thirds;
        Ok(Self { file, buffer: vec![0; chunk], position, checked: false })
    }

    fn once(&mut self) -> Result<Duration> {
        let len = wide(self.buffer.len());
        if self.position + len > READ_BYTES {
            self.position = 0;
        }
        let (read, took) = clock::timed(|| {
            self.file.read_exact_at(&mut self.buffer, self.position)?;
            // So that the compiler keeps the checksum.
            black_box(if self.checked { crc32_iscsi(&self.buffer) } else { 0 });
            io::Result::Ok(())
        });
        read.doing("read a segment")?;
        self.position += len;
        Ok(took)
    }
}

fn wide(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

fn wide_float(len: usize) -> f64 {
    u32::try_from(len).map_or(f64::INFINITY, f64::from)
}
