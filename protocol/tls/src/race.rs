//! Runs several connection attempts in parallel, with staggered starts, and returns the first
//! success.
//!
//! A node may have several addresses: one from the configuration, one from the cluster's catalogue,
//! and a host name may resolve to more than one. An address without a listener does not answer at
//! all, so waiting for it would use up the caller's deadline. Therefore the next attempt starts as
//! soon as the previous one has failed or has had a head start, as in RFC 8305. The certificate
//! proves which node answered, so the first success is the right one.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time between the starts of two attempts, unless the first one fails earlier.
const HEAD_START: Duration = Duration::from_millis(100);

/// Starts `attempts` in order and returns the result of the first success. Drops the other
/// attempts.
///
/// # Errors
/// The errors of all attempts, if all failed. Empty if `attempts` is empty.
pub async fn first_success<T, E, F>(attempts: impl IntoIterator<Item = F>) -> Result<T, Vec<E>>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut attempts = attempts.into_iter();
    let mut under_way = JoinSet::new();
    let mut failures = Vec::new();
    loop {
        let joined = if let Some(attempt) = attempts.next() {
            under_way.spawn(attempt);
            let Ok(joined) = timeout(HEAD_START, under_way.join_next()).await else { continue };
            joined
        } else {
            under_way.join_next().await
        };
        match joined {
            Some(Ok(Ok(found))) => return Ok(found),
            Some(Ok(Err(failure))) => failures.push(failure),
            Some(Err(error)) => {
                if let Ok(panic) = error.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
            None => return Err(failures),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hanging_attempt_does_not_delay_the_next_ones() {
        let attempts = [None, Some(Err(2)), Some(Ok(3))];
        let attempts = attempts.map(|outcome: Option<Result<u8, u8>>| async move {
            match outcome {
                Some(outcome) => outcome,
                None => std::future::pending().await,
            }
        });
        assert_eq!(first_success(attempts).await, Ok(3));
    }

    #[tokio::test]
    async fn every_failure_is_returned() {
        let attempts = [1, 2].map(|failure| std::future::ready(Err::<u8, u8>(failure)));
        assert_eq!(first_success(attempts).await, Err(vec![1, 2]));
        assert_eq!(
            first_success(std::iter::empty::<std::future::Ready<Result<u8, u8>>>()).await,
            Err(vec![])
        );
    }
}
