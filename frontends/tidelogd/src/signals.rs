//! Signals. The first SIGTERM or SIGINT starts a graceful stop, the second one stops at once. After
//! SIGHUP the node reads its certificates and master keys again.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::error::ServerError;

fn listen(kind: SignalKind) -> Result<Signal, ServerError> {
    signal(kind).map_err(|source| ServerError::System { action: "listen for signals", source })
}

/// Listens for SIGHUP. From now on the signal no longer ends the process, even if the returned
/// value is dropped.
pub(super) fn hangups() -> Result<Signal, ServerError> {
    listen(SignalKind::hangup())
}

/// SIGTERM and SIGINT.
#[derive(Debug)]
pub(super) struct EndSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl EndSignals {
    /// Listens for both signals. From now on they no longer end the process directly.
    pub(super) fn listen() -> Result<Self, ServerError> {
        Ok(Self { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    /// Waits for the next signal, and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
