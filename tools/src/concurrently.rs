//! Works on many items, some at a time.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use crate::error::{CliError, Result};

/// The results of `work` for all `items`, in their order. At most `width` run at the same time. The first error
/// ends all others.
pub(crate) async fn each<I, T, F>(
    items: impl IntoIterator<Item = I>,
    width: usize,
    work: impl Fn(I) -> F,
) -> Result<Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T>> + Send + 'static,
{
    let (mut waiting, mut running, mut results) =
        (items.into_iter().enumerate(), JoinSet::new(), BTreeMap::new());
    loop {
        for (place, item) in waiting.by_ref().take(width.saturating_sub(running.len())) {
            let result = Box::pin(work(item));
            running.spawn(async move { (place, result.await) });
        }
        let Some(ended) = running.join_next().await else { return Ok(results.into_values().collect()) };
        let (place, result) =
            ended.map_err(|error| CliError::Runtime { source: std::io::Error::other(error) })?;
        results.insert(place, result?);
    }
}
