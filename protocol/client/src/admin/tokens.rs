//! Requests about the tokens of an OIDC provider. They need the permission `describe` for the cluster.

use tidelog_messages::protocol::{TokenError, TokenLogin, typed};
use tidelog_wire::ids::NodeId;

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;

impl Admin<'_> {
    /// Returns what a login with `token` would give at `node`, or at any node.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`]: no node has judged the token.
    pub async fn check_token(
        self,
        node: Option<NodeId>,
        token: &str,
    ) -> Result<Result<TokenLogin, TokenError>, ClientError> {
        self.client.ask(node.map_or(Target::Any, Target::Node), typed::check_token(token)).await
    }

    /// Returns how the names of users with tokens begin, for each issuer. Empty if the answering node accepts no tokens.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn token_prefixes(self) -> Result<Vec<String>, ClientError> {
        self.client.ask(Target::Any, typed::token_prefixes()).await
    }
}
