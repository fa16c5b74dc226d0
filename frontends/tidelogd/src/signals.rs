//! Signals. SIGTERM and SIGINT stop the node. After SIGHUP it reads its certificates and master keys again.

use tidelog_server::ServerError;
use tokio::signal::unix::{self, SignalKind};

/// What a signal asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Signal {
    /// It has the name of the signal.
    End(&'static str),
    Reload,
}

#[derive(Debug)]
pub(crate) struct Signals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
    hangup: unix::Signal,
}

impl Signals {
    /// Listens for the signals. From now on they no longer end the process directly.
    pub(crate) fn listen() -> Result<Self, ServerError> {
        let listen = |kind| {
            unix::signal(kind).map_err(|source| ServerError::System { action: "listen for signals", source })
        };
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    pub(crate) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::End("SIGTERM"),
            _ = self.interrupt.recv() => Signal::End("SIGINT"),
            _ = self.hangup.recv() => Signal::Reload,
        }
    }
}
