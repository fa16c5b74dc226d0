//! The page at `/`: the state of the cluster as this node knows it, for browsers.
//!
//! - The page has no scripts and loads nothing, so it also works offline and through a tunnel. It
//!   refreshes itself.
//! - All values pass through [`Html::text`], which escapes them. Clients and other nodes choose
//!   some of them, such as names of channels.
//! - Each table has a limit of rows, because a cluster may have thousands of channels.
//! - Programs that do not ask for HTML get a JSON error, as for an unknown path.

use std::fmt::Display;
use std::net::SocketAddr;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use tidelog_wire::ids::{GroupId, NodeId};

use super::AdminState;
use super::routes::{ROUTES, problem};
use tidelog_broker::{ClusterView, Readiness, Stage};

/// Content type of the page.
pub(super) const HTML: &str = "text/html; charset=utf-8";
/// Seconds between two refreshes.
const REFRESH_SECONDS: u32 = 10;
/// Limit of rows per table.
const ROWS_MAX: usize = 200;
/// Browsers load and run nothing from the page except its style.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";
/// The documentation. Browsers load it only when a user follows the link.
const DOCUMENTATION: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/tree/HEAD/docs");
const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:75rem;margin:2rem auto;padding:0 1rem}\
    table{border-collapse:collapse;margin-bottom:2rem}\
    th,td{text-align:left;padding:.25rem .9rem .25rem 0;border-bottom:1px solid #8884}\
    .ready{color:#17803d}.warning{color:#b45309}";

/// Serves the page to browsers, and a JSON error to other clients.
pub(super) async fn serve(State(state): State<AdminState>, headers: HeaderMap) -> Response {
    if !accepts_html(&headers) {
        return other_paths();
    }
    let readiness = state.broker.readiness().await;
    let view = state.broker.cluster();
    let tables = view.as_ref().map(tables).unwrap_or_default();
    let nodes = view.as_ref().map_or(0, |view| view.nodes.len());
    let page = page(state.broker.node(), &readiness, &warnings(&readiness, nodes), &tables);
    let headers = [
        (header::CONTENT_TYPE, HTML),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::VARY, "accept"),
    ];
    (headers, page).into_response()
}

/// The error for clients that do not accept HTML.
fn other_paths() -> Response {
    let paths: Vec<_> = ROUTES.iter().map(|route| route.path).filter(|path| *path != "/").collect();
    let message = format!("`/` is a page for browsers; the other paths are {}", paths.join(", "));
    problem(StatusCode::NOT_FOUND, &message)
}

/// Whether the client lists HTML in `Accept`. Browsers do; curl and most libraries accept `*/*`.
fn accepts_html(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut types = accepted.flat_map(|value| value.split(',')).filter_map(|item| item.split(';').next());
    types.any(|name| name.trim().eq_ignore_ascii_case("text/html"))
}

/// A piece of HTML in which all values are escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Html(String);

impl Html {
    fn text(value: impl Display) -> Self {
        let mut html = String::new();
        for letter in value.to_string().chars() {
            match letter {
                '&' => html.push_str("&amp;"),
                '<' => html.push_str("&lt;"),
                '>' => html.push_str("&gt;"),
                '"' => html.push_str("&quot;"),
                '\'' => html.push_str("&#39;"),
                other => html.push(other),
            }
        }
        Self(html)
    }

    /// The value as text, or a dash.
    fn or_dash(value: Option<impl Display>) -> Self {
        value.map_or_else(|| Self::text("-"), Self::text)
    }

    /// A link to the page of another node, if its address is an IP address with a port.
    fn link(address: &str) -> Self {
        match address.parse::<SocketAddr>() {
            Ok(address) => Self(format!("<a href=\"http://{address}/\">{address}</a>")),
            Err(_) => Self::text(address),
        }
    }
}

/// A table of the page.
struct Table {
    title: &'static str,
    /// Explains the terms of the table.
    note: &'static str,
    head: &'static [&'static str],
    /// At most [`ROWS_MAX`] rows.
    rows: Vec<Vec<Html>>,
    total: usize,
}

impl Table {
    fn html(&self) -> String {
        let cells = |row: &[Html]| -> String { row.iter().map(|cell| format!("<td>{}", cell.0)).collect() };
        let head: String = self.head.iter().map(|name| format!("<th>{name}")).collect();
        let rows: String = self.rows.iter().map(|row| format!("<tr>{}\n", cells(row))).collect();
        let hidden = match self.total.saturating_sub(self.rows.len()) {
            0 => String::new(),
            hidden => format!("<p>{hidden} more are in <a href=\"/v1/cluster\">/v1/cluster</a>."),
        };
        let Self { title, note, .. } = self;
        format!("<h2>{title}</h2>\n<p>{note}\n<table><tr>{head}\n{rows}</table>{hidden}\n")
    }
}

/// The tables of nodes, groups and partitions.
fn tables(view: &ClusterView) -> Vec<Table> {
    let nodes = view.nodes.iter().map(|info| {
        let here = if info.node == view.node { " (this node)" } else { "" };
        let name = Html::text(format!("{}{here}", info.node));
        vec![name, Html::text(&info.version), Html::text(&info.native), Html::link(&info.admin)]
    });
    let groups = view.groups.iter().map(|group| {
        let numbers = [group.term.get(), group.committed.get(), group.applied.get()];
        let role = format!("{:?}", group.role).to_lowercase();
        let mut row =
            vec![Html::text(group_name(group.group)), Html::or_dash(group.leader), Html::text(role)];
        row.extend(numbers.map(Html::text));
        row
    });
    let partitions = view.channels.iter().flat_map(|channel| {
        channel.partitions.iter().map(move |partition| {
            let log = view.logs.iter().find(|info| info.log == partition.log);
            vec![
                Html::text(&channel.name),
                Html::text(format!("{:?}", channel.state).to_lowercase()),
                Html::text(partition.log.partition),
                Html::text(partition.group),
                Html::or_dash(partition.leader),
                Html::or_dash(log.map(|info| info.log_start)),
                Html::or_dash(log.map(|info| info.end)),
            ]
        })
    });
    vec![
        Table {
            title: "Nodes",
            note: "Each node has a page of its own, which shows whether that node is ready.",
            head: &["node", "version", "clients", "admin"],
            rows: nodes.take(ROWS_MAX).collect(),
            total: view.nodes.len(),
        },
        Table {
            title: "Groups",
            note: "A group is a set of replicas that agree by Raft; it replicates the logs of some partitions. These \
                   groups have a replica on this node.",
            head: &["group", "leader", "role of this node", "term", "committed entry", "applied entry"],
            rows: groups.take(ROWS_MAX).collect(),
            total: view.groups.len(),
        },
        Table {
            title: "Channels",
            note: "Each partition of a channel is an ordered log. Offsets are those of the replica on this node.",
            head: &["channel", "state", "partition", "group", "leader", "log start", "high watermark"],
            rows: partitions.take(ROWS_MAX).collect(),
            total: view.channels.iter().map(|channel| channel.partitions.len()).sum(),
        },
    ]
}

fn group_name(group: GroupId) -> String {
    if group == GroupId::META { "0 (meta)".to_owned() } else { group.to_string() }
}

/// Everything that needs an operator's attention, or time.
fn warnings(readiness: &Readiness, nodes: usize) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(reason) = &readiness.unregistered_because {
        warnings.push(format!("The cluster has not accepted this start of the node yet: {reason}"));
    }
    warnings.extend(
        readiness
            .halted
            .iter()
            .map(|replica| format!("The replica of group {} is halted: {}", replica.group, replica.reason)),
    );
    warnings.extend(
        readiness
            .waiting_for_leader
            .iter()
            .map(|group| format!("Group {group} has no known leader; a majority of its nodes must run.")),
    );
    warnings.extend(readiness.waiting_for.iter().map(|replica| {
        format!("The replica of group {} does not count yet: {}", replica.group, replica.missing)
    }));
    if nodes == 2 {
        let advice = "Only one of two nodes votes. If its disk is lost, acknowledged records may be lost. Add a third node.";
        warnings.push(advice.to_owned());
    }
    warnings
}

fn page(node: NodeId, readiness: &Readiness, warnings: &[String], tables: &[Table]) -> String {
    let (class, state) = match readiness.stage {
        Stage::Recovering => ("warning", "not ready: it is recovering its files"),
        Stage::Joining => ("warning", "not ready: some of its replicas do not count yet"),
        Stage::Serving => ("ready", "ready: all its replicas count"),
        Stage::Stopping => ("warning", "stopping"),
    };
    let warnings: String =
        warnings.iter().map(|text| format!("<li class=\"warning\">{}\n", Html::text(text).0)).collect();
    let tables: String = tables.iter().map(Table::html).collect();
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta http-equiv=\"refresh\" content=\"{REFRESH_SECONDS}\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>tidelog node {node}</title><style>{STYLE}</style></head>\n<body>\n\
         <h1>tidelog node {node}</h1>\n<p>This node is <strong class=\"{class}\">{state}</strong>.\n<ul>{warnings}</ul>\n\
         {tables}<p>For programs: <a href=\"/readyz\">/readyz</a>, <a href=\"/healthz\">/healthz</a>, \
         <a href=\"/metrics\">/metrics</a>, <a href=\"/v1/cluster\">/v1/cluster</a>, \
         <a href=\"/openapi.json\">/openapi.json</a>. <a href=\"{DOCUMENTATION}\">Documentation</a>. \
         Version {}.\n</body></html>\n",
        env!("CARGO_PKG_VERSION")
    )
}

#[cfg(test)]
mod tests {
    use tidelog_broker::Recovery;

    use super::*;

    fn readiness(stage: Stage, unregistered_because: Option<String>) -> Readiness {
        Readiness {
            ready: stage == Stage::Serving,
            stage,
            groups: 1,
            groups_with_leader: 1,
            waiting_for_leader: vec![GroupId(3)],
            replicas_wanted: 1,
            replicas_ready: 1,
            waiting_for: Vec::new(),
            snapshot_bytes: 0,
            halted: Vec::new(),
            registered: unregistered_because.is_none(),
            unregistered_because,
            entries_to_apply: 0,
            recovery: Recovery::default(),
            recovery_notes: Vec::new(),
        }
    }

    /// A browser got the JSON error of an unknown path at `/`.
    #[test]
    fn browsers_get_html_and_other_clients_do_not() {
        let accepts = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, value.parse().unwrap());
            accepts_html(&headers)
        };
        assert!(accepts("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"));
        assert!(accepts("application/json, Text/HTML;q=0.5"));
        assert!(!accepts("*/*") && !accepts("application/json") && !accepts_html(&HeaderMap::new()));
    }

    #[test]
    fn values_are_escaped_and_only_ip_addresses_become_links() {
        assert_eq!(Html::text("<b a='1'>&\"").0, "&lt;b a=&#39;1&#39;&gt;&amp;&quot;");
        assert_eq!(Html::link("127.0.0.1:7403").0, "<a href=\"http://127.0.0.1:7403/\">127.0.0.1:7403</a>");
        assert_eq!(Html::link("x\"onclick=y:1").0, "x&quot;onclick=y:1");
    }

    #[test]
    fn the_page_shows_state_warnings_and_tables_and_loads_nothing() {
        let readiness = readiness(Stage::Joining, Some("no <answer>".to_owned()));
        let row = vec![Html::text("<script>")];
        let table = Table { title: "Channels", note: "", head: &["channel"], rows: vec![row], total: 5 };
        let page = page(NodeId(7), &readiness, &warnings(&readiness, 2), &[table]);
        for expected in [
            "<title>tidelog node 7</title>",
            "not ready",
            "Group 3 has no known leader",
            "no &lt;answer&gt;",
            "Only one of two nodes votes",
            "<td>&lt;script&gt;",
            "4 more are in",
            "href=\"/metrics\"",
            "http-equiv=\"refresh\"",
        ] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        for forbidden in ["<script", "src=", "<link", "@import", "url("] {
            assert!(!page.contains(forbidden), "{forbidden}: {page}");
        }
    }
}
