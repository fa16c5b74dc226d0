//! Races in the combining queue, in many thread orders. Every item must be processed once, in the
//! order of its producer, by whichever thread.
//!
//! The queue's source file is compiled here with the locks of a scheduler. At each lock the
//! scheduler decides which thread runs. A failing order is printed and can be repeated.

#![expect(dead_code, reason = "the file belongs to the runtime; not everything is used here")]

#[path = "../../src/runtime/threads/combining_queue.rs"]
mod queue;
mod locks {
    pub(super) use shuttle::sync::{Condvar, Mutex, MutexGuard};
    pub(super) use std::sync::{PoisonError, TryLockError};
}

use std::time::Duration;

use queue::{CombiningQueue, OfferRefusal, WorkOutcome, Worker};
use shuttle::sync::atomic::{AtomicUsize, Ordering};
use shuttle::sync::{Arc, Mutex};
use shuttle::thread;
use tidelog_testkit::sized;

/// Thread orders per race.
fn orders() -> usize {
    sized(300, 3_000)
}

/// Number of preemption points per order.
const DEPTH: usize = 3;

/// Records its items, and checks that no two threads work at the same time.
struct Recorder {
    done: Arc<Mutex<Vec<(usize, usize)>>>,
    working: Arc<AtomicUsize>,
}

impl Worker<(usize, usize)> for Recorder {
    type Remainder = usize;

    fn work(&mut self, items: &mut Vec<(usize, usize)>) -> usize {
        assert_eq!(self.working.fetch_add(1, Ordering::SeqCst), 0, "one works at a time");
        let count = items.len();
        self.done.lock().unwrap().append(items);
        self.working.fetch_sub(1, Ordering::SeqCst);
        count
    }
}

type ItemLog = Arc<Mutex<Vec<(usize, usize)>>>;
type SharedQueue = Arc<CombiningQueue<(usize, usize), Recorder>>;

fn queue() -> (SharedQueue, ItemLog) {
    let done: ItemLog = Arc::default();
    let queue = Arc::new(CombiningQueue::new(2, 100));
    queue.set_worker(Recorder { done: Arc::clone(&done), working: Arc::default() });
    (queue, done)
}

/// Checks that all items of all producers were processed, each producer's in order.
fn complete(done: &ItemLog, producers: usize, each: usize) {
    let done = done.lock().unwrap().clone();
    for producer in 0..producers {
        let of: Vec<_> =
            done.iter().filter(|(from, _)| *from == producer).map(|(_, number)| *number).collect();
        assert_eq!(of, (0..each).collect::<Vec<_>>(), "of producer {producer}");
    }
    assert_eq!(done.len(), producers * each);
}

/// After all producers have ended nobody processes the queue, so no item may be left then.
#[test]
fn items_added_while_another_thread_finishes_are_processed() {
    let race = || {
        let (queue, done) = queue();
        let producers: Vec<_> = (0..3)
            .map(|producer| {
                let queue = Arc::clone(&queue);
                thread::spawn(move || {
                    for number in 0..2 {
                        queue.put((producer, number));
                        assert_eq!(queue.work(u32::MAX, |count| assert!(count > 0)), WorkOutcome::Done);
                    }
                })
            })
            .collect();

        for producer in producers {
            producer.join().unwrap();
        }
        complete(&done, 3, 2);
    };
    shuttle::check_pct(race, orders(), DEPTH);
    shuttle::check_random(race, orders());
}

/// A producer that has finished its rounds leaves the rest to the queue's thread. No producer waits
/// for that thread.
#[test]
fn items_left_by_a_producer_are_processed_by_the_queue_thread() {
    let race = || {
        let (queue, done) = queue();
        let thread = {
            let queue = Arc::clone(&queue);
            thread::spawn(move || {
                while !queue.has_ended() {
                    queue.wait(Duration::MAX);
                    while queue.work(1, drop) == WorkOutcome::Left {}
                }
            })
        };

        let producers: Vec<_> = (0..2)
            .map(|producer| {
                let queue = Arc::clone(&queue);
                thread::spawn(move || {
                    for number in 0..2 {
                        queue.put((producer, number));
                        // Producers may not process odd items.
                        let may = |_: &Recorder, items: &[(usize, usize)]| {
                            items.iter().all(|(_, number)| number % 2 == 0)
                        };
                        if queue.work_if(1, may, drop) == WorkOutcome::Left {
                            queue.call();
                        }
                    }
                })
            })
            .collect();

        for producer in producers {
            producer.join().unwrap();
        }
        queue.close();
        thread.join().unwrap();
        complete(&done, 2, 2);
    };
    shuttle::check_pct(race, orders(), DEPTH);
    shuttle::check_random(race, orders());
}

/// A full queue refuses `offer` but accepts `put`. A closed queue refuses both, and still processes
/// waiting items.
#[test]
fn offers_stop_at_the_limits_and_at_the_end() {
    let race = || {
        let (queue, done) = queue();
        let offered = Arc::new(AtomicUsize::new(0));
        let producers: Vec<_> = (0..2)
            .map(|producer| {
                let queue = Arc::clone(&queue);
                let offered = Arc::clone(&offered);
                thread::spawn(move || match queue.offer((producer, 0), 60) {
                    Ok(()) => {
                        offered.fetch_add(1, Ordering::SeqCst);
                        queue.work(u32::MAX, drop);
                    }
                    Err(why) => assert!(matches!(why, OfferRefusal::Full | OfferRefusal::Closed)),
                })
            })
            .collect();

        queue.close();
        for producer in producers {
            producer.join().unwrap();
        }
        assert_eq!(done.lock().unwrap().len(), offered.load(Ordering::SeqCst));
        assert!(queue.leave().is_some());
        assert_eq!(queue.work(1, drop), WorkOutcome::Left, "no worker is set");
    };
    shuttle::check_random(race, orders());
}
