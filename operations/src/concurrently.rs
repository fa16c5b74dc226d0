//! Works on many items in one task, some at a time.

use std::collections::BTreeMap;

use futures_util::stream::{FuturesUnordered, StreamExt as _};

/// The results of `work` for all `items`, in their order. At most `width` run at the same time. The first error
/// ends all others.
pub(crate) async fn each<I, T, E, F: Future<Output = Result<T, E>>>(
    items: impl IntoIterator<Item = I>,
    width: usize,
    work: impl Fn(I) -> F,
) -> Result<Vec<T>, E> {
    let (mut waiting, mut running, mut results) =
        (items.into_iter().enumerate(), FuturesUnordered::new(), BTreeMap::new());
    loop {
        for (place, item) in waiting.by_ref().take(width.saturating_sub(running.len())) {
            let result = Box::pin(work(item));
            running.push(async move { (place, result.await) });
        }
        let Some((place, result)) = running.next().await else { return Ok(results.into_values().collect()) };
        results.insert(place, result?);
    }
}
