//! Runs the same work for many items on several threads, and returns the results in order.
//!
//! Opening or syncing a log mostly waits for the disk, so the engine does that for many logs at once.

use crate::locks::atomic::{AtomicUsize, Ordering};
use crate::locks::{OnceLock, scope, spawn_in};

/// Default number of threads that open logs.
pub const OPEN_THREADS_DEFAULT: usize = 8;

/// Limit of threads that open logs.
pub const OPEN_THREADS_MAX: usize = 64;

/// Runs `work` for each of `items` on `threads` threads, including the caller's. Returns the
/// results in the order of the items. If the operating system cannot create all threads, the
/// existing ones do all the work.
pub(crate) fn in_parallel<T: Sync, R: Send + Sync>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let threads = threads.clamp(1, OPEN_THREADS_MAX).min(items.len());
    if threads <= 1 {
        return items.iter().map(work).collect();
    }

    let next = AtomicUsize::new(0);
    let results: Vec<OnceLock<R>> = items.iter().map(|_| OnceLock::new()).collect();
    let take_turns = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let (Some(item), Some(result)) = (items.get(at), results.get(at)) else { return };
            assert!(result.set(work(item)).is_ok(), "each item is taken once");
        }
    };

    scope(|scope| {
        for number in 1..threads {
            if let Err(error) = spawn_in(scope, format!("tidelog-disk-{number}"), take_turns) {
                tracing::warn!(%error, "cannot create more threads to open logs; continuing with {number}");
                break;
            }
        }
        take_turns();
    });
    results.into_iter().filter_map(OnceLock::into_inner).collect()
}

#[cfg(all(test, not(feature = "interleave")))]
mod tests {
    use super::*;

    #[test]
    fn results_come_in_the_order_of_the_items_however_many_threads() {
        let items: Vec<u64> = (0..1000).collect();
        for threads in [0, 1, 2, 7, 1000] {
            assert_eq!(in_parallel(threads, &items, |item| item + 1), (1..=1000).collect::<Vec<u64>>());
        }
        assert_eq!(in_parallel::<u64, u64>(4, &[], |item| *item), Vec::<u64>::new());
    }
}
