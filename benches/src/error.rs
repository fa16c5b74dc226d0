//! The errors of a benchmark.

use std::error::Error;

pub(crate) type Result<T, E = BenchError> = std::result::Result<T, E>;

/// Why a benchmark did not finish. It prints no figures then, because half a run means nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error("cannot {action}: {source}")]
    Failed { action: String, source: Box<dyn Error + Send + Sync> },
    /// A signal stopped the run.
    #[error("stopped; what was started has been ended")]
    Interrupted,
    #[error(transparent)]
    Client(#[from] tidelog_client::ClientError),
}

/// Adds the failed step to an error, for [`BenchError::Failed`].
pub(crate) trait Doing<T> {
    /// Names the step `action`.
    fn doing(self, action: &str) -> Result<T>;
}

impl<T, E: Into<Box<dyn Error + Send + Sync>>> Doing<T> for Result<T, E> {
    fn doing(self, action: &str) -> Result<T> {
        self.map_err(|source| BenchError::Failed { action: action.to_owned(), source: source.into() })
    }
}
