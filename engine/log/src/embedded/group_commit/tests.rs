use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use tidelog_testkit::eventually;
use tidelog_wire::ids::{Generation, Partition};

use super::*;

const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

fn succeed(group: &mut Group<'_>) -> usize {
    for pending in &mut group.pending {
        pending.outcome = Some(Ok(None));
    }
    group.pending.len()
}

/// Waits until `count` requests have joined behind the leader.
fn wait_for(queue: &Queue, count: usize) {
    eventually("the requests wait", || locked(&queue.waiting).pending.len() >= count);
}

/// Requests that arrive while a group is being committed form the next group: five threads share
/// the second.
#[test]
fn requests_that_arrive_during_a_commit_share_the_next_one() {
    let queue = Queue::new(LOG, Arc::default());
    let sizes = Mutex::new(Vec::new());
    thread::scope(|scope| {
        let first = queue.submit(None, |group| {
            for _ in 0..5 {
                scope.spawn(|| {
                    queue.submit(None, |group| sizes.lock().unwrap().push(succeed(group))).unwrap()
                });
            }
            wait_for(&queue, 5);
            sizes.lock().unwrap().push(succeed(group));
        });
        first.unwrap();
    });
    assert_eq!(*sizes.lock().unwrap(), [1, 5]);
}

/// After a leader panics, no thread hangs: its group hears that the outcome is unknown, and another
/// thread leads.
#[test]
fn no_thread_hangs_after_a_leader_panics() {
    let queue = Queue::new(LOG, Arc::default());
    thread::scope(|scope| {
        let leader = catch_unwind(AssertUnwindSafe(|| {
            queue.submit(None, |_| {
                for _ in 0..2 {
                    // The first of them leads and gives no outcome to the other.
                    scope.spawn(|| {
                        let outcome = queue.submit(None, |_| {});
                        assert!(matches!(outcome, Err(EmbeddedError::Sync(_))), "{outcome:?}");
                    });
                }
                wait_for(&queue, 2);
                panic!("a bug in a leader");
            })
        }));
        assert!(leader.is_err());
    });
    assert!(
        queue
            .submit(None, |group| {
                succeed(group);
            })
            .is_ok(),
        "no thread leads, so this one does"
    );
}
