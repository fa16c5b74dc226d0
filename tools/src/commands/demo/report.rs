//! The result of the demo.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Serialize, Serializer};
use serde_json::json;
use tidelog_operations::chain_text;
use tidelog_wire::ids::{Chain, NodeId};

use super::comparison::Differences;
use super::source::Extent;
use super::timing::Failover;
use crate::error::{CliError, Result};
use crate::output::{Answer, or_dash, row, table};

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) source: PathBuf,
    pub(crate) sent: Extent,
    pub(crate) acknowledged: u64,
    pub(crate) acknowledged_bytes: u64,
    pub(crate) retries: u64,
    pub(crate) seconds: f64,
    pub(crate) killed: NodeId,
    pub(crate) killed_at: u64,
    pub(crate) failover: Option<Failover>,
    pub(crate) nodes: Vec<NodeReport>,
}

/// The result of reading one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeReport {
    pub(crate) node: NodeId,
    pub(crate) chain: Option<Chain>,
    pub(crate) verdict: Differences,
}

impl Report {
    /// Whether all three replicas have the same chain.
    fn chains_equal(&self) -> bool {
        let mut chains = self.nodes.iter().map(|node| node.chain);
        let first = chains.next().flatten();
        self.nodes.len() == 3 && first.is_some() && chains.all(|chain| chain == first)
    }

    /// The highest value of all nodes.
    fn most(&self, of: impl Fn(&Differences) -> u64) -> u64 {
        self.nodes.iter().map(|node| of(&node.verdict)).max().unwrap_or(0)
    }

    /// All broken guarantees, as text.
    fn broken(&self) -> Vec<String> {
        let mut broken = Vec::new();
        if self.acknowledged != self.sent.records {
            broken.push(format!("{} of {} records were acknowledged", self.acknowledged, self.sent.records));
        }

        for NodeReport { node, verdict, .. } in &self.nodes {
            if verdict.lost > 0 {
                broken.push(format!("node {node} lost {}", verdict.lost));
            }
            if verdict.duplicated > 0 {
                broken.push(format!("node {node} has {} duplicates", verdict.duplicated));
            }
            if !verdict.identical && verdict.lost == 0 && verdict.duplicated == 0 {
                broken.push(format!("node {node} has the records in another order"));
            }
        }

        if !self.chains_equal() {
            broken.push("the replicas' chains differ".to_owned());
        }
        if self.failover.is_none() {
            broken.push("nothing was acknowledged after the leader was killed".to_owned());
        }
        broken
    }

    /// Returns an error if a guarantee is broken.
    pub(crate) fn verdict(&self) -> Result<()> {
        match self.broken() {
            broken if broken.is_empty() => Ok(()),
            broken => Err(CliError::GuaranteeBroken { broken: broken.join("; ") }),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let failover =
            |of: fn(Failover) -> Duration| self.failover.map(|failover| milliseconds(of(failover)));
        let json = json!({
            "source": self.source.display().to_string(),
            "acknowledged": self.acknowledged,
            "acknowledged_bytes": self.acknowledged_bytes,
            "read_back": self.nodes.iter().map(|node| node.verdict.read).min(),
            "lost": self.most(|verdict| verdict.lost),
            "duplicated": self.most(|verdict| verdict.duplicated),
            "identical": self.nodes.iter().all(|node| node.verdict.identical),
            "killed_node": self.killed,
            "killed_after_records": self.killed_at,
            "failover_pause_ms": failover(|failover| failover.pause),
            "kill_to_ack_ms": failover(|failover| failover.since_kill),
            "chains_equal": self.chains_equal(),
            "chains": self.nodes.iter().map(|node| node.chain.map(chain_text)).collect::<Vec<_>>(),
            "retries": self.retries,
            "seconds": self.seconds,
            "broken": self.broken(),
        });
        json.serialize(serializer)
    }
}

impl Answer for Report {
    fn text(&self) -> String {
        let rows = self.nodes.iter().map(|NodeReport { node, chain, verdict }| {
            let same = if verdict.identical { "byte for byte" } else { "NO" };
            let Differences { read, lost, duplicated, .. } = verdict;
            row(&[node, read, lost, duplicated, &same, &or_dash(chain.map(chain_text))])
        });
        let failover = match self.failover {
            Some(failover) => format!(
                "{} ms without acknowledgements; first one {} ms after the kill",
                milliseconds(failover.pause),
                milliseconds(failover.since_kill)
            ),
            None => "nothing was acknowledged after the kill".to_owned(),
        };

        let Self { acknowledged, acknowledged_bytes: bytes, seconds, retries, killed, killed_at, .. } = self;
        let chains = if self.chains_equal() { "equal" } else { "DIFFERENT" };
        format!(
            "\nacknowledged  {acknowledged} records, {bytes} bytes, in {seconds:.2} s including the failover; {retries} retries\n\
             killed        leader node {killed} with SIGKILL after {killed_at} acknowledged records\n\
             failover      {failover}\n\
             lost          {}\n\
             duplicated    {}\n\
             chains        {chains} on {} replicas\n\n{}",
            self.most(|verdict| verdict.lost),
            self.most(|verdict| verdict.duplicated),
            self.nodes.len(),
            table(&["node", "read", "lost", "duplicated", "same as input", "chain"], rows),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let verdict = Differences { read: 9, lost: 0, duplicated: 0, identical: true };
        let node = |node| NodeReport { node: NodeId(node), chain: Some(Chain(7)), verdict };
        Report {
            source: PathBuf::from("flights.csv"),
            sent: Extent { records: 9, bytes: 90 },
            acknowledged: 9,
            acknowledged_bytes: 90,
            retries: 1,
            seconds: 1.0,
            killed: NodeId(2),
            killed_at: 3,
            failover: Some(Failover {
                pause: Duration::from_millis(400),
                since_kill: Duration::from_millis(390),
            }),
            nodes: vec![node(0), node(1), node(2)],
        }
    }

    #[test]
    fn equal_records_and_chains_are_a_success() {
        assert!(report().verdict().is_ok());
        assert!(report().text().contains("chains        equal on 3 replicas"), "{}", report().text());
    }

    /// Each broken guarantee alone makes the demo fail, and the error names it.
    #[test]
    fn each_broken_guarantee_fails_the_demo() {
        type Breakage = fn(&mut Report);
        let breakages: [(&str, Breakage); 8] = [
            ("were acknowledged", |report| report.acknowledged = 8),
            ("node 1 lost 1", |report| report.nodes[1].verdict.lost = 1),
            ("node 2 has 1 duplicates", |report| report.nodes[2].verdict.duplicated = 1),
            ("in another order", |report| report.nodes[0].verdict.identical = false),
            ("chains differ", |report| report.nodes[0].chain = Some(Chain(8))),
            ("chains differ", |report| report.nodes[0].chain = None),
            ("chains differ", |report| report.nodes.truncate(2)),
            ("nothing was acknowledged after", |report| report.failover = None),
        ];
        for (named, breakage) in breakages {
            let mut report = report();
            breakage(&mut report);
            let error = report.verdict().unwrap_err().to_string();
            assert!(error.contains(named), "{named}: {error}");
        }
    }
}
