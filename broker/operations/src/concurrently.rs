//! Works on many items concurrently within one task, with a limit for the number of items in progress.
//!
//! Unlike with `buffered` of a stream, a slow item does not delay the start of later items.

use futures_util::stream::{FuturesUnordered, StreamExt as _};

/// The results of `work` for all `items`, in their order. At most `width` run at the same time. Unlike with `buffered`
/// of a stream, a slow item does not delay the start of later ones.
///
/// # Errors
/// The first error ends all other work.
pub async fn each<I, T, E, F: Future<Output = Result<T, E>>>(
    items: impl IntoIterator<Item = I>,
    width: usize,
    work: impl Fn(I) -> F,
) -> Result<Vec<T>, E> {
    let mut waiting = items.into_iter();
    let mut running = FuturesUnordered::new();
    let mut results: Vec<Option<T>> = Vec::new();
    loop {
        for item in waiting.by_ref().take(width.saturating_sub(running.len())) {
            let place = results.len();
            let result = Box::pin(work(item));
            results.push(None);
            running.push(async move { (place, result.await) });
        }

        let Some((place, result)) = running.next().await else {
            return Ok(results.into_iter().flatten().collect());
        };
        if let Some(slot) = results.get_mut(place) {
            *slot = Some(result?);
        }
    }
}
