//! Many clients may ask for the same expensive result at once. This cache shares one result among them, and
//! limits the cost of keeping it current.
//!
//! The more items a result has, the longer the cache keeps it. So a small cluster always answers with current
//! values, and a large cluster spends a bounded share of its time on computing them. A result with at most 100
//! items is not kept, and no result is kept longer than 4 s. A caller that arrives during a computation gets
//! the result of that computation.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use crate::effects::{Deadline, Effects};

/// Longest wait for the part of another node.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_millis(800);
/// A result with so few items is not kept.
const ITEMS_FREE: usize = 100;
/// About 500 times what an item costs.
const KEPT_PER_ITEM: Duration = Duration::from_micros(500);
const KEPT_MAX: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Cache<T>(Mutex<Option<(Deadline, Arc<T>)>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Cache<T> {
    /// The kept result, if it is recent and `is_valid`. Otherwise that of `compute`, which also returns the
    /// number of items that it has handled.
    pub(super) async fn get(
        &self,
        effects: &Effects,
        is_valid: impl FnOnce(&T) -> bool,
        compute: impl Future<Output = (T, usize)>,
    ) -> Arc<T> {
        let asked = Deadline(effects.now());
        let mut kept = self.0.lock().await;
        if let Some((_, value)) = kept.as_ref().filter(|(until, value)| asked < *until && is_valid(value)) {
            return Arc::clone(value);
        }

        let (value, items) = compute.await;
        let items = u32::try_from(items.saturating_sub(ITEMS_FREE)).unwrap_or(u32::MAX);
        let until = effects.after(KEPT_PER_ITEM.saturating_mul(items).min(KEPT_MAX));
        Arc::clone(&kept.insert((until, Arc::new(value))).1)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_a_result_and_only_a_large_one_is_kept() {
        let effects = &Effects::paused();
        let cache = &Cache::default();
        let ask = async |value: u32, items, is_valid| {
            let compute = async {
                effects.sleep(Duration::from_millis(10)).await;
                (value, items)
            };
            *cache.get(effects, |_| is_valid, compute).await
        };

        assert_eq!(join_all([1, 2, 3].map(|value| ask(value, 1, true))).await, [1, 1, 1]);
        assert_eq!(ask(4, 1_000_000, true).await, 4);
        assert_eq!(ask(5, 1_000_000, true).await, 4);
        assert_eq!(ask(6, 1_000_000, false).await, 6);
        tokio::time::advance(KEPT_MAX).await;
        assert_eq!(ask(7, 1, true).await, 7);
    }
}
