//! `tidelog acl`: what clients may do.
//!
//! A rule allows a principal operations on a resource. Rules for the same two are merged.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidelog_client::Client;
use tidelog_wire::access::{Acl, Operation, Operations, Principal, Resource};

use crate::error::{CliError, Result};
use crate::output::{Output, row, table};

/// The commands for permissions.
#[derive(Debug, Subcommand)]
pub(crate) enum Permission {
    /// Allows a client operations, in addition to what it may do already.
    Add(Rule),
    /// Lists all permissions.
    List,
    /// Takes operations away from a client; `all` removes the whole rule.
    Remove(Rule),
}

/// A rule on the command line.
#[derive(Debug, Args)]
pub(crate) struct Rule {
    /// The client: `user:NAME`, `client:NAME` (the holder of a certificate) or `anonymous`. `user:*`
    /// stands for all users.
    principal: Principal,
    /// A list such as `read,write`, or `all`. Operations: read, write, create, delete, alter, describe,
    /// alter-configs, describe-configs. The first two include `describe`.
    #[arg(value_parser = Operation::parse_list)]
    operations: Operations,
    /// `channel:NAME`, `group:NAME` (a consumer group), `transaction:NAME` (a transactional id) or
    /// `cluster`. A `*` at the end of a name stands for any rest.
    resource: Resource,
}

/// A rule as a row of a table.
fn cells(acl: &Acl) -> Vec<String> {
    let operations = match acl.operations.len() {
        0 => "none".to_owned(),
        all if all == Operation::ALL.len() => "all".to_owned(),
        _ => names(acl).join(","),
    };
    row(&[&acl.principal, &operations, &acl.resource])
}

fn names(acl: &Acl) -> Vec<&'static str> {
    acl.operations.iter().copied().map(Operation::name).collect()
}

fn json(acl: &Acl) -> Value {
    let (principal, resource) = (acl.principal.to_string(), acl.resource.to_string());
    json!({ "principal": principal, "operations": names(acl), "resource": resource })
}

/// Prints what the client may do with the resource after a change. The warning says why the rule has no
/// effect yet.
fn show(acl: &Acl, warning: Option<&str>, output: &Output) {
    output.show_with_warning(&cells(acl).join(" "), json(acl), warning);
}

pub(crate) async fn run(command: Permission, client: &Client, output: &Output) -> Result<()> {
    match command {
        Permission::Add(rule) => {
            let acl = rule.acl();
            client.allow(acl.clone()).await?;
            let warning = missing_user(client, &acl.principal).await?;
            show(&present(client, acl).await?, warning.as_deref(), output);
        }
        Permission::List => {
            let acls = client.acls().await?;
            let text = table(&["principal", "operations", "resource"], acls.iter().map(cells));
            output.show(&text, &json!({ "acls": acls.iter().map(json).collect::<Vec<_>>() }));
        }
        Permission::Remove(rule) => {
            let acl = rule.acl();
            // The removal of a missing rule succeeds, so that the client can repeat it.
            if present(client, acl.clone()).await?.operations.is_empty() {
                let Acl { principal, resource, .. } = acl;
                return Err(CliError::NoRule { principal, resource });
            }
            client.withdraw(acl.clone()).await?;
            show(&present(client, acl).await?, None, output);
        }
    }
    Ok(())
}

impl Rule {
    fn acl(self) -> Acl {
        Acl { principal: self.principal, resource: self.resource, operations: self.operations }
    }
}

/// The rule for the principal and the resource of `acl`, as the cluster has it now.
async fn present(client: &Client, acl: Acl) -> Result<Acl> {
    let is_same = |known: &Acl| known.principal == acl.principal && known.resource == acl.resource;
    let known = client.acls().await?.into_iter().find(is_same);
    Ok(known.unwrap_or_else(|| Acl { operations: Operations::new(), ..acl }))
}

/// A warning if the rule is for a user that does not exist, for example because of a typing error.
async fn missing_user(client: &Client, principal: &Principal) -> Result<Option<String>> {
    let Principal::User(name) = principal else { return Ok(None) };
    if name.ends_with('*') || client.users().await?.contains(name) {
        return Ok(None);
    }
    Ok(Some(format!("there is no user {name} yet: add it with `tidelog user set {name}`")))
}
