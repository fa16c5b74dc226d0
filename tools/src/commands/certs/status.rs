//! `tidelog certs status`: asks every member of the cluster for the certificates that it uses and sees.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tidelog_client::{Client, ClientError};
use tidelog_messages::protocol::NodeState;
use tidelog_wire::certificates::{CertificateStatus, OwnCertificate};
use tidelog_wire::ids::NodeId;

use crate::error::{CliError, Result};
use crate::output::{Output, json_name, printable, row, table};

/// The answer of each member, or why there is none.
pub(super) struct Answers<T> {
    pub(super) nodes: BTreeMap<NodeId, Result<T, ClientError>>,
    /// Whether a majority has confirmed that these are all members.
    pub(super) has_all_members: bool,
}

/// Asks all members at once, so that several timeouts do not add up.
pub(super) async fn ask_members<T>(
    client: &Client,
    ask: impl AsyncFn(NodeId) -> Result<T, ClientError>,
) -> Result<Answers<T>> {
    let cluster = client.admin().cluster().await?;
    let members = cluster.nodes.iter().filter(|member| member.state != NodeState::Removed);
    let asked = members.map(|member| async { (member.info.node, ask(member.info.node).await) });
    Ok(Answers { nodes: join_all(asked).await.into_iter().collect(), has_all_members: cluster.current })
}

pub(super) async fn statuses(client: &Client) -> Result<Answers<CertificateStatus>> {
    ask_members(client, async |node| client.admin().certificates(node).await).await
}

pub(super) async fn run(client: &Client, output: &Output) -> Result<()> {
    let Answers { nodes, has_all_members } = statuses(client).await?;
    let mut own = Vec::new();
    let mut clients = Vec::new();
    let mut notes = String::new();
    for (node, answer) in &nodes {
        match answer {
            Ok(status) => {
                own.extend(status.own.iter().map(|own| own_row(*node, own)));
                for client in &status.clients {
                    clients.push(row(&[node, &printable(&client.holder), &client.id, &client.authority]));
                }
                if !status.is_complete {
                    notes = format!("{notes}\nnode {node} has more clients than it lists");
                }
            }
            Err(error) => notes = format!("{notes}\nnode {node} did not answer: {error}"),
        }
    }

    let own = table(&["node", "purpose", "certificate", "trusted authorities"], own);
    let clients = table(&["node", "connected", "certificate", "authority"], clients);
    let json: Vec<Value> = nodes.iter().map(|(node, answer)| node_json(*node, answer.as_ref())).collect();
    output.show(&format!("{own}\n\n{clients}{notes}"), &json!({ "nodes": json }));
    if has_all_members && nodes.values().all(Result::is_ok) {
        return Ok(());
    }
    Err(CliError::CertificatesUnknown { what: "the certificates of some nodes are not known" })
}

fn own_row(node: NodeId, own: &OwnCertificate) -> Vec<String> {
    let trusted: Vec<String> = own.trusted.iter().map(ToString::to_string).collect();
    let trusted = if trusted.is_empty() { "-".to_owned() } else { trusted.join(" ") };
    row(&[&node, &json_name(own.purpose), &own.id, &trusted])
}

fn node_json(node: NodeId, answer: Result<&CertificateStatus, &ClientError>) -> Value {
    let of = |own: &OwnCertificate| json!({ "purpose": own.purpose, "id": own.id, "trusted": own.trusted });
    match answer {
        Ok(CertificateStatus { own, clients, is_complete, .. }) => {
            let own: Vec<Value> = own.iter().map(of).collect();
            json!({ "id": node, "own": own, "clients": clients, "clients_complete": is_complete })
        }
        Err(error) => json!({ "id": node, "error": error.to_string() }),
    }
}
