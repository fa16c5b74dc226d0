//! `tidelog certs revoke`, `revoked` and `reinstate`.
//!
//! The cluster has no list of issued certificates, so it cannot tell a mistyped id from the id of a client that is
//! not connected. `revoke` warns in both cases. It also names each node that has not confirmed the revocation.
//!
//! Not here: which revocations the cluster refuses (`tidelog_broker`).

use std::path::PathBuf;

use clap::{Args, ValueHint};
use serde_json::{Value, json};
use tidelog_client::{Client, RevokedCertificates};
use tidelog_messages::access::Principal;
use tidelog_tls::{CertificateFacts, Holder};
use tidelog_wire::certificates::{CertificateStatus, NOTE_BYTES_MAX, Revocation};
use tidelog_wire::ids::{CertificateId, ClusterId, NodeId};

use super::read_facts;
use super::status::{Answers, ask_members, statuses};
use crate::error::{CliError, Result};
use crate::files;
use crate::output::{Output, printable, row, table};
use crate::times;

#[derive(Debug, Args)]
pub(crate) struct Revoke {
    /// The file of the certificate, or its id. `tidelog certs` prints the id when it issues the certificate, and
    /// `tidelog certs status` while its holder is connected.
    #[arg(value_name = "FILE|ID", value_hint = ValueHint::FilePath)]
    certificate: PathBuf,
    /// A few words for the list of revoked certificates and for the event.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Revokes the certificate even if a raft group then loses its majority, or if this command itself uses
    /// the certificate.
    #[arg(long)]
    force: bool,
}

pub(super) async fn revoke(asked: Revoke, client: &Client, output: &Output) -> Result<()> {
    let Revoke { certificate, reason, force } = asked;
    let has_several =
        files::read(&certificate).is_ok_and(|text| text.matches("BEGIN CERTIFICATE").count() > 1);
    let (id, holder) = match certificate.to_str().and_then(|text| text.parse().ok()) {
        Some(id) => {
            let nodes = statuses(client).await?.nodes;
            (id, nodes.values().flatten().find_map(|status| holder_in(status, id)))
        }
        None => {
            let facts = read_facts(&certificate)?;
            (facts.id, Some(holder_of(facts, client.admin().cluster().await?.cluster, certificate)?))
        }
    };

    let mut note = printable(&holder.iter().cloned().chain(reason).collect::<Vec<_>>().join(": "));
    while note.len() > NOTE_BYTES_MAX {
        note.pop();
    }

    client.admin().revoke(id, Revocation { time: times::now(), note }, force).await?;
    let mut warnings = Vec::new();
    if has_several {
        warnings.push("the file has several certificates, and only the first one is revoked".to_owned());
    }
    if holder.is_none() {
        warnings
            .push("no node sees this certificate now, so check that the id has no typing error".to_owned());
    }

    // The revocation is committed, so nothing may fail from here on.
    let unconfirmed = match unconfirmed(client, id, holder.as_deref()).await {
        Some(nodes) if nodes.is_empty() => Some(nodes),
        // A busy node, or an election, may need a moment longer.
        Some(_) | None => unconfirmed(client, id, holder.as_deref()).await,
    };

    match &unconfirmed {
        Some(nodes) if nodes.is_empty() => {}
        Some(nodes) => {
            let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
            warnings.push(format!(
                "not confirmed by {}: a node that is cut off accepts the certificate of an administrator or a node until \
                 it has caught up",
                nodes.join(", ")
            ));
        }
        None => warnings.push("could not ask the nodes whether they know the revocation".to_owned()),
    }

    let of = holder.as_ref().map(|holder| format!(" of {}", printable(holder))).unwrap_or_default();
    let json = json!({ "id": id, "holder": holder, "unconfirmed": unconfirmed });
    let warning = Some(warnings.join("; ")).filter(|text| !text.is_empty());
    output.show_with_warning(&format!("revoked certificate {id}{of}"), json, warning.as_deref());
    Ok(())
}

/// The holder of the certificate, if this node uses or sees it.
fn holder_in(status: &CertificateStatus, id: CertificateId) -> Option<String> {
    let own = status.own.iter().any(|own| own.id == id).then(|| Holder::Node(status.node).to_string());
    own.or_else(|| status.clients.iter().find(|client| client.id == id).map(|client| client.holder.clone()))
}

/// The holder that the file at `path` names. Fails if its revocation could have no effect in this cluster.
fn holder_of(facts: CertificateFacts, cluster: ClusterId, path: PathBuf) -> Result<String> {
    match facts.member {
        Some((Holder::Authority, _)) => Err(CliError::CannotRevoke {
            path,
            found: "that of an authority".to_owned(),
            next: "replace it with `tidelog certs authority begin`",
        }),
        Some((_, other)) if other != cluster => Err(CliError::CannotRevoke {
            path,
            found: format!("one of cluster {other}, and this is cluster {cluster}"),
            next: "check the file and the profile",
        }),
        Some((holder, _)) => Ok(holder.to_string()),
        None => match facts.common_name.filter(|name| Principal::is_name(name)) {
            Some(name) => Ok(format!("user {name}")),
            None => Err(CliError::CannotRevoke {
                path,
                found: "one that names no user, such as that of a host or of an authority".to_owned(),
                next: "replace the authority with `tidelog certs authority begin`",
            }),
        },
    }
}

/// The members that do not list the certificate, except its holder. `None` if the members are not known.
async fn unconfirmed(client: &Client, id: CertificateId, holder: Option<&str>) -> Option<Vec<NodeId>> {
    let nodes = lists(client).await.ok()?.nodes.into_iter();
    let others = nodes.filter(|(node, _)| holder != Some(Holder::Node(*node).to_string().as_str()));
    Some(
        others
            .filter(|(_, list)| !list.as_ref().is_ok_and(|list| has(list, id)))
            .map(|(node, _)| node)
            .collect(),
    )
}

fn has(list: &RevokedCertificates, id: CertificateId) -> bool {
    list.revoked.iter().any(|(revoked, _)| *revoked == id)
}

async fn lists(client: &Client) -> Result<Answers<RevokedCertificates>> {
    ask_members(client, async |node| client.admin().revocations(node).await).await
}

/// The list that a majority has confirmed.
async fn current_list(client: &Client) -> Result<RevokedCertificates> {
    let mut answers: Vec<_> = lists(client).await?.nodes.into_values().collect();
    // A current list first, and an error only if no node has answered.
    answers.sort_by_key(|answer| (!answer.as_ref().is_ok_and(|list| list.current), answer.is_err()));
    let unknown =
        CliError::CertificatesUnknown { what: "no majority confirms the list of revoked certificates" };
    answers.into_iter().next().transpose()?.filter(|list| list.current).ok_or(unknown)
}

pub(super) async fn list(client: &Client, output: &Output) -> Result<()> {
    let mut revoked = current_list(client).await?.revoked;
    revoked.sort_by_key(|(_, revocation)| revocation.time);
    let mut rows = Vec::new();
    let mut json = Vec::<Value>::new();
    for (id, Revocation { time, note }) in revoked {
        rows.push(row(&[&id, &times::to_the_second(time), &printable(&note)]));
        json.push(json!({ "id": id, "time": times::rfc3339(time), "note": note }));
    }

    output.show(&table(&["certificate", "revoked", "note"], rows), &json!({ "revoked": json }));
    Ok(())
}

pub(super) async fn reinstate(id: CertificateId, client: &Client, output: &Output) -> Result<()> {
    // The request succeeds without a revocation, so that the client can repeat it.
    if !has(&current_list(client).await?, id) {
        return Err(CliError::NotRevoked { id });
    }
    client.admin().reinstate(id).await?;
    output.show(&format!("reinstated certificate {id}"), &json!({ "id": id }));
    Ok(())
}
