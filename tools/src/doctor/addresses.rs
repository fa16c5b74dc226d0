//! Tries each address that a running node advertises, from this machine.
//!
//! A listener may be meant for another network, so silence alone proves nothing:
//!
//! | an address is silent, and | result |
//! |---|---|
//! | the same listener answers on another node | finding |
//! | it is that of the Kafka listener without a name, and no Kafka listener answers at all | finding |
//! | anything else | not checked |
//!
//! A node that is cut off refuses Kafka clients on purpose, so its Kafka addresses are not tried.
//!
//! A firewall may admit only clients. So on the machine of a node, its own addresses say nothing about the others.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{ClientError, Profile, ProfileNode};
use tidelog_messages::protocol::{Health, Level, NodeInfo, NodeStatus};
use tidelog_wire::ids::NodeId;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::report::{Diagnosis, Kind, Report};
use super::shell;
use crate::error::{CliError, Result};
use crate::local::is_remote;
use crate::online::{self, Timeouts};

/// Longest wait for a name, and for a TCP connection. TCP repeats a lost first packet after 1 s and after 3 s.
const WAIT_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listener<'a> {
    Native,
    /// With its name, which may be empty.
    Kafka(&'a str),
    Admin,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Answers,
    Silent(String),
    /// A loopback address of another machine.
    NotTried,
    /// A Kafka address of a node that is cut off.
    CutOff,
}

/// One address of one node.
#[derive(Debug)]
pub(super) struct Probe<'a> {
    node: NodeId,
    /// Whether the node runs on this machine.
    is_here: bool,
    listener: Listener<'a>,
    address: &'a str,
    outcome: Outcome,
}

/// Asks `node` for its status at exactly this address.
pub(super) async fn status(
    profile: &Profile,
    node: NodeId,
    native: &str,
    wait: Timeouts,
) -> Result<NodeStatus> {
    let nodes = vec![ProfileNode { id: node, native: native.to_owned(), admin: String::new() }];
    let client = online::client_of(Profile { nodes, ..profile.clone() }, wait)?;
    Ok(Box::pin(client.admin().node_status(node, false)).await?)
}

/// Tries the addresses of all nodes that have reported, at once.
pub(super) async fn probe<'a>(profile: &Profile, health: &'a Health) -> Vec<Probe<'a>> {
    let running = health.nodes.iter().filter(|one| one.report.is_some() && !one.info.native.is_empty());
    let probes = running
        .map(|one| probe_node(profile, &one.info, one.report.as_ref().is_some_and(|report| report.cut_off)));
    join_all(probes).await.into_iter().flatten().collect()
}

async fn probe_node<'a>(profile: &Profile, info: &'a NodeInfo, is_cut_off: bool) -> Vec<Probe<'a>> {
    let native = resolve(&info.native).await.unwrap_or_default();
    let node = info.node;
    let is_here = native.iter().any(|address| !is_remote(&address.to_string()));
    let kafka = info.kafka.iter().flat_map(|all| all.split(',')).map(|one| {
        let (name, address) = one.split_once('=').unwrap_or(("", one));
        (Listener::Kafka(name), address)
    });
    let admin = info.admin.trim_start_matches("https://");
    let all = [(Listener::Native, info.native.as_str()), (Listener::Admin, admin)].into_iter().chain(kafka);

    join_all(all.map(|(listener, address)| async move {
        let outcome = match listener {
            Listener::Native => match status(profile, node, address, Timeouts::Copy).await {
                Ok(_) | Err(CliError::Client(ClientError::Refused { .. })) => Outcome::Answers,
                Err(CliError::Client(ClientError::Timeout { last, .. })) => Outcome::Silent(last),
                Err(error) => Outcome::Silent(error.to_string()),
            },
            Listener::Kafka(_) if is_cut_off => Outcome::CutOff,
            Listener::Kafka(_) | Listener::Admin => connect(address, is_here).await,
        };
        Probe { node, is_here, listener, address, outcome }
    }))
    .await
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    let found = timeout(WAIT_MAX, lookup_host(address)).await.map_err(|_| "no name server answers")?;
    found.map(Iterator::collect).map_err(|error| error.to_string())
}

async fn connect(address: &str, is_here: bool) -> Outcome {
    let found = match resolve(address).await {
        Ok(found) if !is_here && found.iter().all(|one| one.ip().is_loopback()) => return Outcome::NotTried,
        Ok(found) => found,
        Err(why) => return Outcome::Silent(why),
    };
    let mut why = format!("no answer within {} s", WAIT_MAX.as_secs());
    let tried = join_all(found.into_iter().map(|one| timeout(WAIT_MAX, TcpStream::connect(one)))).await;

    for connected in tried.into_iter().flatten() {
        match connected {
            Ok(_) => return Outcome::Answers,
            Err(error) => why = error.to_string(),
        }
    }
    Outcome::Silent(why)
}

/// Whether the `silent` address should answer on this machine.
fn is_expected(silent: &Probe<'_>, all: &[Probe<'_>]) -> bool {
    let answering = || all.iter().filter(|one| one.outcome == Outcome::Answers);
    let has_kafka = answering().any(|one| matches!(one.listener, Listener::Kafka(_)));
    let is_between_nodes = !silent.is_here && all.iter().any(|one| one.is_here);
    answering().any(|one| one.listener == silent.listener && one.is_here == silent.is_here)
        || (silent.listener == Listener::Kafka("") && !has_kafka && !is_between_nodes)
}

/// Applies the table above.
pub(super) fn check(probes: &[Probe<'_>], health: &Health, report: &mut Report) {
    for probe in probes {
        let (what, transport, key) = match probe.listener {
            Listener::Native => ("native address".to_owned(), "UDP", "advertise_host"),
            Listener::Admin => ("admin address".to_owned(), "TCP", "advertise_host"),
            Listener::Kafka("") => ("Kafka address".to_owned(), "TCP", "kafka.advertise"),
            Listener::Kafka(name) => (format!("Kafka listener `{name}` at"), "TCP", "kafka.advertise"),
        };
        let what = format!("the {what} {} of node {}", probe.address, probe.node);
        match &probe.outcome {
            Outcome::Answers => {}
            Outcome::NotTried => report.skip(format!("{what}: only its own machine can reach it")),
            Outcome::CutOff => report.skip(format!("{what}: the node refuses Kafka clients while it is cut off")),
            Outcome::Silent(why) if is_expected(probe, probes) => {
                let next = shell::person(format!(
                    "Let {transport} pass to this address: check its name, the firewalls and the routes. If the address \
                     is wrong, correct `{key}` and restart the node."
                ));
                let summary = format!("this machine cannot reach {what}");
                let found = Diagnosis::new(Kind::AddressUnreachable, Level::Degraded, summary, next)
                    .because([format!("the node runs, and sends clients there: {why}")])
                    .risking("None. Clients on this machine fail when they need this node.");
                report.add(Diagnosis { nodes: vec![probe.node], ..found });
            }
            Outcome::Silent(why) => report.skip(format!(
                "{what} does not answer here ({why}); it may be meant for another network: run the doctor there"
            )),
        }
    }

    for absent in health.nodes.iter().filter(|one| probes.iter().all(|probe| probe.node != one.info.node)) {
        report.skip(format!("the addresses of node {}, which does not take part", absent.info.node));
    }
    report.checked.extend((!probes.is_empty()).then_some("advertised addresses from this machine"));
    report.skip("which program answers at Kafka and admin addresses, its certificate, and logins");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_address_is_a_finding_only_if_it_is_meant_for_this_machine() {
        let plain = Listener::Kafka("");
        let outside = Listener::Kafka("outside");
        let admin = Listener::Admin;
        let probe =
            |listener, is_here, outcome| Probe { node: NodeId(0), is_here, listener, address: "", outcome };

        for (story, silent, answering, is_here, expected) in [
            ("one firewall is closed", outside, outside, false, true),
            ("no Kafka client can connect", plain, admin, false, true),
            ("clients here use another listener", plain, outside, false, false),
            ("a listener for another network", outside, plain, false, false),
            ("only operators reach the console", admin, plain, false, false),
            ("nodes are no clients of each other", plain, plain, true, false),
        ] {
            let all = [
                probe(silent, false, Outcome::Silent(String::new())),
                probe(answering, is_here, Outcome::Answers),
            ];
            assert_eq!(is_expected(&all[0], &all), expected, "{story}");
        }
    }
}
