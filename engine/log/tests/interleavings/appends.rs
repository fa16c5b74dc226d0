//! Threads that append, sync, end segments, trim and write checkpoints.

use std::collections::VecDeque;
use std::sync::Arc;

use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;
use tidelog_engine::embedded::EmbeddedError;
use tidelog_engine::log::{LogReader, SyncJob, Visibility};
use tidelog_engine::replica::{Engine, LogState, Pin};
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk};
use tidelog_wire::ids::{Offset, RaftIndex};

use crate::stage::{NOW, PowerCut, SentBatches, TINY, Watcher, append_small, disk, shared_log, small};
use crate::world::{self, GROUP, LOG, checkpoint, read_all};

/// Several threads append and wait, one calls idle, and segments end all the time. All acknowledged
/// records survive a power cut at that moment.
pub(crate) fn group_commit() {
    let disk = disk();
    let (_engine, log) = shared_log(&disk);
    let sent = Arc::new(SentBatches::default());
    let threads: Vec<_> = (0..3)
        .map(|thread| {
            let disk = disk.clone();
            let log = log.clone();
            let sent = Arc::clone(&sent);
            thread::spawn(move || {
                let mut watcher = Watcher::default();
                let reader = log.reader();
                let append = |number: u64| {
                    let batch = small(10 * thread + number);
                    let appended = log.append_durable(&batch, NOW).unwrap();
                    let cut = PowerCut::now(&disk, appended);
                    assert!(reader.durable_end() > appended.last_offset, "acknowledged means durable");
                    watcher.look(&reader);
                    sent.note(&appended, &batch);
                    cut
                };
                (0..2).map(append).collect::<Vec<_>>()
            })
        })
        .collect();

    log.idle().unwrap();
    let cuts: Vec<PowerCut> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    log.idle().unwrap();

    let all = read_all(&log.reader(), Offset::ZERO).unwrap();
    assert_eq!(all.len(), sent.len());
    sent.check(&all);
    for cut in cuts {
        cut.check(LOG, &sent);
    }
}

/// A sync fails at some point. No thread waits forever. Every batch that was acknowledged as
/// durable survives a power cut, and nothing is acknowledged after the first error.
pub(crate) fn group_commit_whose_sync_fails() {
    let disk = disk();
    let (engine, log) = shared_log(&disk);
    disk.inject(Fault { after: 2, ..Fault::next(Operation::Sync, Failure::Io).on_path(".seg") });

    let threads: Vec<_> = (0..3)
        .map(|thread| {
            let log = log.clone();
            thread::spawn(move || {
                let mut acknowledged = Vec::new();
                for number in 0..2 {
                    match log.append_durable(&small(10 * thread + number), NOW) {
                        Ok(appended) => acknowledged.push(appended),
                        Err(EmbeddedError::Append(_) | EmbeddedError::Sync(_)) => {
                            let again = log.append_durable(&small(99), NOW);
                            assert!(again.is_err(), "a fenced log takes no more appends");
                            break;
                        }
                        Err(error) => panic!("{error}"),
                    }
                }
                acknowledged
            })
        })
        .collect();

    let acknowledged: Vec<_> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    disk.clear_faults();
    assert_eq!(log.append(&small(99), NOW).is_ok(), acknowledged.len() == 6, "fenced if the sync failed");

    let seen = log.reader().durable_end();
    drop((engine, log));
    disk.crash(Crash::LoseUnsynced);

    let (_engine, log) = shared_log(&disk);
    assert!(log.reader().end() >= seen, "readers saw only what is durable");
    for appended in acknowledged {
        assert!(log.reader().end() > appended.last_offset, "acknowledged and lost");
    }
}

/// Callbacks of waiting threads run while others append. Each callback appends and raises the log
/// start itself. This must not deadlock.
pub(crate) fn callbacks_that_ask_back() {
    let disk = disk();
    let (_engine, log) = shared_log(&disk);
    let asked = Arc::new(Mutex::new(0));
    let ask = |number: u64| {
        let log = log.clone();
        let asked = Arc::clone(&asked);
        move || {
            log.append_durable(&small(number), NOW).unwrap();
            log.trim(Offset(1)).unwrap();
            *asked.lock().unwrap() += 1;
        }
    };

    let early = log.reader().seeing(Visibility::Appended);
    let waiting = [
        log.reader().on_advance(Offset(0), Box::new(ask(10))),
        log.reader().on_advance(Offset(1), Box::new(ask(11))),
        early.on_advance(Offset(1), Box::new(ask(12))),
    ];
    let threads: Vec<_> = (0..2)
        .map(|number| {
            let log = log.clone();
            thread::spawn(move || log.append_durable(&small(number), NOW).unwrap())
        })
        .collect();

    for thread in threads {
        thread.join().unwrap();
    }
    log.idle().unwrap();
    drop(waiting);
    assert_eq!(*asked.lock().unwrap(), 3);
    assert_eq!((log.reader().start(), log.reader().end()), (Offset(1), Offset(5)));
}

/// Jobs passed from the appending thread to the syncing threads.
struct Queue<T> {
    jobs: Mutex<(VecDeque<T>, bool)>,
    changed: Condvar,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { jobs: Mutex::default(), changed: Condvar::new() }
    }
}

impl<T> Queue<T> {
    fn put(&self, job: T) {
        self.jobs.lock().unwrap().0.push_back(job);
        self.changed.notify_one();
    }

    fn end(&self) {
        self.jobs.lock().unwrap().1 = true;
        self.changed.notify_all();
    }

    fn take(&self) -> Option<T> {
        let mut jobs = self.jobs.lock().unwrap();
        loop {
            if let Some(job) = jobs.0.pop_front() {
                return Some(job);
            }
            if jobs.1 {
                return None;
            }
            jobs = self.changed.wait(jobs).unwrap();
        }
    }
}

/// Under consensus one thread appends and ends segments, while two run sync jobs of different ages.
/// After a job has run, everything that was appended before the job was created survives a power
/// cut.
pub(crate) fn sync_jobs_and_rolls() {
    let disk = disk();
    let engine = Engine::open(disk.storage(), world::data(), world::options()).unwrap();
    let (mut writer, _) = engine.open_log(LOG, TINY, None).unwrap();
    let queue: Arc<Queue<(LogState, SyncJob)>> = Arc::default();
    let reader = writer.reader();
    let syncers: Vec<_> = (0..2)
        .map(|_| {
            let queue = Arc::clone(&queue);
            let disk = disk.clone();
            let reader = reader.clone();
            thread::spawn(move || {
                let mut watcher = Watcher::default();
                let mut cuts = Vec::new();
                while let Some((state, job)) = queue.take() {
                    job.run().unwrap();
                    let cut = disk.fork();
                    cut.crash(Crash::LoseUnsynced);
                    assert!(reader.durable_end() >= state.end);
                    watcher.look(&reader);
                    cuts.push((state, cut));
                }
                cuts
            })
        })
        .collect();

    for index in 1..=5 {
        append_small(&mut writer, index);
        queue.put((writer.state(), writer.sync_target()));
    }

    queue.end();
    let cuts: Vec<_> = syncers.into_iter().flat_map(|syncer| syncer.join().unwrap()).collect();
    assert!(writer.sync_target().is_empty(), "the last job covered everything");
    assert_eq!(reader.durable_end(), reader.end());
    for (state, cut) in cuts {
        let engine = Engine::open(cut.storage(), world::data(), world::options()).unwrap();
        let (writer, recovery) = engine.open_log(LOG, TINY, Some(&state)).unwrap();
        assert_eq!(recovery.damage, []);
        assert_eq!(writer.reader().end_and_chain(), (state.end, state.chain));
        let batches = read_all(&writer.reader(), Offset::ZERO).unwrap().len();
        assert_eq!(Offset(u64::try_from(batches).unwrap()), state.end);
    }
}

/// Data for a checkpoint: created by the applying thread, written by another one.
type PendingCheckpoint = (tidelog_engine::replica::Checkpoint, SyncJob, Pin);

/// Under consensus one thread appends, ends segments and raises the log start, while another writes
/// checkpoints. After a power cut, each written checkpoint is sufficient for a start.
pub(crate) fn trims_and_checkpoints() {
    let disk = disk();
    let engine = Engine::open(disk.storage(), world::data(), world::options()).unwrap();
    let (mut writer, _) = engine.open_log(LOG, TINY, None).unwrap();
    let queue: Arc<Queue<PendingCheckpoint>> = Arc::default();
    let checkpointer = {
        let queue = Arc::clone(&queue);
        let engine = Arc::clone(&engine);
        let reader = writer.reader();
        thread::spawn(move || keep_checkpoints(&queue, &engine, &disk, &reader))
    };

    for index in 1..=6 {
        append_small(&mut writer, index);
        if index % 2 == 0 {
            let due = checkpoint(index, &writer);
            let pin = engine.pin_checkpoint(&due);
            queue.put((due, writer.sync_target(), pin));
            writer.set_log_start(Offset(index / 2)).unwrap();
        }
    }

    queue.end();
    for cut in checkpointer.join().unwrap() {
        let newest = restarts_at_its_checkpoint(&cut);
        let written =
            cut.files().into_iter().filter(|path| path.starts_with(world::data().join("checkpoints/1")));
        if let [_, last] = written.collect::<Vec<_>>().as_slice() {
            cut.flip_bit(last, Position(20), 3).unwrap();
            assert!(restarts_at_its_checkpoint(&cut) < newest, "the older one");
        }
    }
}

/// Starts after a power cut. Everything in the newest valid checkpoint must be there. Returns the
/// entry of that checkpoint.
fn restarts_at_its_checkpoint(cut: &SimDisk) -> RaftIndex {
    let engine = Engine::open(cut.storage(), world::data(), world::options()).unwrap();
    let loaded = engine.load_checkpoint(GROUP).unwrap().unwrap();
    let state = &loaded.newest.logs.first().unwrap().state;
    let (writer, recovery) = engine.open_log(LOG, TINY, Some(state)).unwrap();
    assert_eq!(recovery.damage, [], "the checkpoint at {}", loaded.newest.applied);
    let left = read_all(&writer.reader(), state.start).unwrap();
    assert_eq!(left.last().map(|(base, _)| base.plus(1)), Some(state.end));
    loaded.newest.applied.index
}

fn keep_checkpoints(
    queue: &Queue<PendingCheckpoint>,
    engine: &Engine,
    disk: &SimDisk,
    reader: &LogReader,
) -> Vec<SimDisk> {
    let mut cuts = Vec::new();
    let mut watcher = Watcher::default();
    while let Some((due, job, pin)) = queue.take() {
        job.run().unwrap();
        engine.write_checkpoint(&due).unwrap();
        drop(pin);
        let cut = disk.fork();
        cut.crash(Crash::LoseUnsynced);
        watcher.look(reader);
        cuts.push(cut);
    }
    cuts
}
