//! Users and permissions. Their lists need a login too, because a failed login must not reveal which users exist.

use tidelog_broker::{Broker, Principal};
use tidelog_messages::access::{Acl, Effect, InvalidAccess, Operation};
use tidelog_messages::protocol::{AccessRequest, Request, typed};
use tidelog_tls::scram;

use super::{call, change};
use crate::caller::HttpCaller;
use crate::problem::Problem;
use tidelog_server::session::PASSWORD_BYTES_MAX;

/// The names of all users.
pub(crate) async fn users(caller: &HttpCaller) -> Result<Vec<String>, Problem> {
    call(&*caller.acting()?, typed::users()).await
}

/// Adds a user, or changes a password. The logins with the old one end.
pub(crate) async fn set_user(caller: &HttpCaller, name: &str, password: &str) -> Result<(), Problem> {
    let broker = caller.acting()?;
    if !Principal::is_name(name) {
        return Err(Problem::malformed(
            "the name of a user has 1 to 128 visible ASCII characters except `*` and `,`",
        ));
    }
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(Problem::malformed(format!("a password has 1 to {PASSWORD_BYTES_MAX} bytes")));
    }

    // This also checks the permission, before any work.
    let cluster = call(&broker, typed::salt_cluster()).await?;
    let user = name.to_owned();
    let password = password.to_owned();
    let keys = caller.state().logins.hash(move || scram::user_keys(cluster, &user, &password)).await?;
    access(&broker, AccessRequest::SetUser { name: name.to_owned(), keys: Box::new(keys) }).await
}

/// Removes a user and the permissions of this user.
pub(crate) async fn remove_user(caller: &HttpCaller, name: &str) -> Result<(), Problem> {
    // The broker does not report a missing user, so that a client can repeat the request.
    if !users(caller).await?.iter().any(|user| user == name) {
        return Err(Problem::missing(format!("user `{name}`")));
    }
    access(&*caller.acting()?, AccessRequest::RemoveUser { name: name.to_owned() }).await
}

/// All rules.
pub(crate) async fn permissions(caller: &HttpCaller) -> Result<Vec<Acl>, Problem> {
    call(&*caller.acting()?, typed::acls()).await
}

/// Reads a rule from texts as in `tidelog acl add`: `user:alice`, `read,write`, `channel:orders-*`.
pub(crate) fn parse_rule(
    effect: Effect,
    principal: &str,
    operations: &str,
    resource: &str,
    from: Option<&str>,
) -> Result<Acl, Problem> {
    let wrong = |field: &str, error: InvalidAccess| Problem::malformed(format!("{field}: {error}"));
    Ok(Acl {
        principal: principal.parse().map_err(|error| wrong("principal", error))?,
        operations: Operation::parse_list(operations).map_err(|error| wrong("operations", error))?,
        resource: resource.parse().map_err(|error| wrong("resource", error))?,
        effect,
        from: from.map(str::parse).transpose().map_err(|error| wrong("from", error))?,
    })
}

/// Adds operations to a rule, which allows or denies them.
pub(crate) async fn add_rule(caller: &HttpCaller, rule: Acl) -> Result<(), Problem> {
    access(&*caller.acting()?, AccessRequest::Allow(rule)).await
}

/// Takes operations away from a rule. Fails if there is no such rule.
pub(crate) async fn withdraw(caller: &HttpCaller, rule: Acl) -> Result<(), Problem> {
    let is_same = |known: &Acl| known.key() == rule.key();
    if !permissions(caller).await?.iter().any(is_same) {
        return Err(Problem::missing(rule.key().to_string()));
    }
    access(&*caller.acting()?, AccessRequest::Withdraw(rule)).await
}

async fn access(broker: &Broker, request: AccessRequest) -> Result<(), Problem> {
    change(broker, Request::Access(request)).await
}
