//! Requests about the tokens of an OIDC provider. They need the permission `describe` for the cluster.

use tidelog_messages::protocol::{AccessRequest, Answer, Request, Token, TokenError, TokenLogin};
use tidelog_wire::ids::NodeId;

use crate::admin::{ask, unexpected};
use crate::client::{Client, Target};
use crate::error::ClientError;

impl Client {
    /// Returns what a login with `token` would give at `node`, or at any node.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`]: no node has judged the token.
    pub async fn check_token(
        &self,
        node: Option<NodeId>,
        token: &str,
    ) -> Result<Result<TokenLogin, TokenError>, ClientError> {
        let request = Request::Access(AccessRequest::CheckToken(Token(token.to_owned())));
        ask!(self, node.map_or(Target::Any, Target::Node), request, Answer::Token(login) => login)
    }

    /// Returns how the names of users with tokens begin. `None` if the answering node accepts no tokens.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn token_prefix(&self) -> Result<Option<String>, ClientError> {
        ask!(self, Target::Any, Request::Access(AccessRequest::TokenPrefix), Answer::TokenPrefix(prefix) => prefix)
    }
}
