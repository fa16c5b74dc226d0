//! `tidelog connections` and `tidelog channel readers`.
//!
//! Both print what they know, and then fail if a part is unknown. So a script never takes a partial list for an empty one.

use clap::Args;
use serde_json::json;
use tidelog_client::Client;
use tidelog_messages::access::Principal;
use tidelog_messages::protocol::{ClientConnection, ConnectionFilter, Reader, ReaderKind};
use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::wide;

use crate::error::{CliError, Result};
use crate::output::{Output, or_dash, or_unknown, row, table};
use crate::times;

#[derive(Debug, Args)]
pub(crate) struct Connections {
    /// Only the connections to this node.
    #[arg(long, value_name = "N")]
    node: Option<u64>,
    /// Only those of this principal: user:NAME, client:NAME or anonymous.
    #[arg(long, value_name = "PRINCIPAL", value_parser = one_principal)]
    principal: Option<String>,
    /// Only those whose protocol, principal, address, client id or software contains this text, in any case.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
}

fn one_principal(text: &str) -> Result<String, &'static str> {
    let principal = text.parse::<Principal>().ok().filter(|_| !text.ends_with('*'));
    principal.map(|one| one.to_string()).ok_or("expected user:NAME, client:NAME or anonymous, without `*`")
}

pub(crate) async fn connections(asked: Connections, client: &Client, output: &Output) -> Result<()> {
    let Connections { node, principal, contains: text } = asked;
    let found =
        client.admin().connections(ConnectionFilter { node: node.map(NodeId), principal, text }).await?;
    output.show(&connection_table(&found.connections, found.total), &json!(found));

    let mut reasons: Vec<_> =
        found.unanswered.iter().map(|node| format!("node {node} has not answered")).collect();
    if found.total > wide(found.connections.len()) {
        reasons.push("there are too many to list without --node, --principal or --contains".to_owned());
    }
    check_complete("connections", &reasons)
}

pub(crate) async fn readers(channel: &str, client: &Client, output: &Output) -> Result<()> {
    let found = client.admin().channel_readers(channel).await?;
    let reader_row = |Reader { kind, name, members, lag }: &Reader| {
        let members = if *kind == ReaderKind::Cursor { or_dash(*members) } else { or_unknown(*members) };
        row(&[name, &kind.name(), &members, &or_unknown(*lag)])
    };
    let named = table(&["reader", "kind", "members", "lag"], found.readers.iter().map(reader_row));
    let at_least = if found.unknown.is_empty() { "" } else { "at least " };
    let listed = match (found.fetching, found.clients.as_slice()) {
        (0, _) => String::new(),
        (_, []) => "\nthe list needs the permission `describe` for the cluster".to_owned(),
        (total, clients) => format!("\n{}", connection_table(clients, total)),
    };
    let text = format!(
        "{named}\n\nconnections that have fetched in the last 5 minutes, with or without a group: {at_least}{}{listed}",
        found.fetching
    );
    output.show(&text, &json!(found));
    check_complete("readers", &found.unknown)
}

fn connection_table(listed: &[ClientConnection], total: u64) -> String {
    let chosen = |text: &str| or_dash(Some(text).filter(|text| !text.is_empty()));
    let rows = listed.iter().map(|one| {
        let id = chosen(&one.client_id);
        let software = chosen(&one.software);
        let since = times::to_the_second(one.since);
        row(&[&one.node, &one.protocol.name(), &one.principal, &one.address, &since, &id, &software])
    });
    let text = table(&["node", "protocol", "principal", "address", "since", "client id", "software"], rows);
    if total > wide(listed.len()) { format!("{text}\nthese are the oldest of {total}") } else { text }
}

fn check_complete(what: &'static str, reasons: &[String]) -> Result<()> {
    if reasons.is_empty() {
        Ok(())
    } else {
        Err(CliError::ClientsMissing { what, why: reasons.join(", and ") })
    }
}
