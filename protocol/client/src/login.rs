//! A client without a certificate proves who it is on each new connection, with a password or a token.
//!
//! A token expires, and the node then closes the connection. So the client asks for the current token each time.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_messages::protocol::{LoginProof, Token};

use crate::profile;

type ProofSource = dyn Fn() -> BoxFuture<'static, io::Result<LoginProof>> + Send + Sync;

/// A password or a token. Its debug output shows no secret.
#[derive(Clone)]
pub struct Login(Arc<ProofSource>);

impl fmt::Debug for Login {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Login(..)")
    }
}

impl Login {
    /// The password of a user, whom `tidelog user set` has created.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self::fixed(LoginProof::Password { user: user.into(), password: password.into() })
    }

    /// A token of the cluster's OIDC provider. The client stops working when it expires.
    pub fn token(token: impl Into<String>) -> Self {
        Self::fixed(LoginProof::Token(Token(token.into())))
    }

    /// The token in a file that another program keeps current, such as Kubernetes.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self::tokens(move || {
            let reading = profile::read_in_background(path.clone());
            async { Ok(reading.await.map_err(io::Error::other)?.trim().to_owned()) }
        })
    }

    /// The token that `current` returns. The client calls it for each new connection, and waits at most for
    /// [`ClientOptions::connect_timeout`](crate::ClientOptions::connect_timeout). So it should keep a token while that is valid.
    pub fn tokens<F>(current: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<String>> + Send + 'static,
    {
        Self(Arc::new(move || current().map(|token| Ok(LoginProof::Token(Token(token?)))).boxed()))
    }

    fn fixed(proof: LoginProof) -> Self {
        Self(Arc::new(move || std::future::ready(Ok(proof.clone())).boxed()))
    }

    pub(crate) async fn proof(&self) -> io::Result<LoginProof> {
        (self.0)().await
    }
}
