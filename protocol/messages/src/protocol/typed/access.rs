//! Requests about users, rules, quotas, certificates and tokens.

use tidelog_wire::certificates::{CertificateStatus, Revocation};
use tidelog_wire::ids::{CertificateId, ClusterId};

use super::TypedRequest;
use crate::access::Acl;
use crate::protocol::{AccessRequest, Answer, ArchivedAccess, Request, Token, TokenError, TokenLogin};
use crate::quotas::{Entity, Rates};

/// The names of all users.
pub fn users() -> TypedRequest<Vec<String>> {
    TypedRequest::new(Request::Access(AccessRequest::Users), content!(Answer::Users(users) => users))
}

/// All rules.
pub fn acls() -> TypedRequest<Vec<Acl>> {
    TypedRequest::new(Request::Access(AccessRequest::Acls), content!(Answer::Acls(acls) => acls))
}

/// All quotas.
pub fn quotas() -> TypedRequest<Vec<(Entity, Rates)>> {
    TypedRequest::new(Request::Access(AccessRequest::Quotas), content!(Answer::Quotas(quotas) => quotas))
}

/// The cluster for which the keys of a new password must be derived. Only an administrator gets an answer.
pub fn salt_cluster() -> TypedRequest<ClusterId> {
    let request = Request::Access(AccessRequest::SaltCluster);
    TypedRequest::new(request, content!(Answer::SaltCluster(cluster) => cluster))
}

/// The certificates of the answering node.
pub fn certificates() -> TypedRequest<CertificateStatus> {
    let request = Request::Access(AccessRequest::Certificates);
    TypedRequest::new(request, content!(Answer::Certificates(status) => *status))
}

/// The revoked certificates, and whether a majority has confirmed the list.
pub fn revocations() -> TypedRequest<(Vec<(CertificateId, Revocation)>, bool)> {
    let request = Request::Access(AccessRequest::Revocations);
    TypedRequest::new(request, content!(Answer::Revocations { revoked, current } => (revoked, current)))
}

/// Who holds a token, or why it gives no login.
pub fn check_token(token: &str) -> TypedRequest<Result<TokenLogin, TokenError>> {
    let request = Request::Access(AccessRequest::CheckToken(Token(token.to_owned())));
    TypedRequest::new(request, content!(Answer::Token(login) => login))
}

/// The prefix of the users of tokens. `None` if the node accepts no tokens.
pub fn token_prefixes() -> TypedRequest<Vec<String>> {
    let request = Request::Access(AccessRequest::TokenPrefixes);
    TypedRequest::new(request, content!(Answer::TokenPrefixes(all) => all))
}

/// Adds what the cluster lacks of `item`. The answer is `false` if somebody has removed all or a part of it since the
/// first restore. That part stays removed.
pub fn restore_access(item: ArchivedAccess) -> TypedRequest<bool> {
    let request = Request::Access(AccessRequest::Restore(Box::new(item)));
    TypedRequest::new(
        request,
        content!(answer @ (Answer::Done | Answer::StaysRemoved) => matches!(answer, Answer::Done)),
    )
}
