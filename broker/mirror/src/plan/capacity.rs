//! The *plan* is the report that an operator gets before creating a mirror of a source cluster. This part
//! checks that this cluster can take the source's topics.
//!
//! The topics must fit within the cluster's limits and on its disks. With an archive, too little disk space is
//! only a warning, because the nodes need not keep all records. Any node may come to lead a copy, so each node
//! must also reach each broker of the source.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_messages::kafka::ApiKey;
use tidelog_messages::protocol::{MirrorAnswer, MirrorProblem, typed};
use tidelog_state::channels::{CHANNELS_MAX, PARTITIONS_MAX, PARTITIONS_PER_CHANNEL_MAX};
use tidelog_state::cluster::events::quoted;
use tidelog_wire::lengths::wide;

use super::Planner;
use crate::Mirrors;
use crate::source::{Client, SourceError};
use crate::sync::problem::Problem;

/// A node waits this long for a bootstrap server, and then for all brokers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the answers of the nodes.
const PROBES_TIMEOUT: Duration = Duration::from_secs(7);

/// Connects from this node to each broker of the source `name`.
pub(crate) async fn probe(mirrors: &Mirrors, name: &str, cluster_id: &str) -> MirrorAnswer {
    let client = mirrors.client(name, Some(cluster_id));
    let results = match in_time(mirrors, name, "its bootstrap servers", client.metadata(Some(&[]))).await {
        Ok(metadata) => {
            let mut reaching = Vec::new();
            for address in metadata.brokers.values() {
                reaching.push(in_time(mirrors, name, address, reach(&client, address)));
            }
            join_all(reaching).await
        }
        Err(error) => vec![Err(error)],
    };
    let problems = results.into_iter().filter_map(Result::err).map(MirrorProblem::of).collect();
    MirrorAnswer::Probed { problems, free_bytes: mirrors.broker.metrics().free_bytes.get() }
}

async fn reach(client: &Client, address: &str) -> Result<(), SourceError> {
    let connection = client.connect(Some(address)).await?;
    match [ApiKey::Fetch, ApiKey::ListOffsets].into_iter().find(|api| connection.version(*api).is_none()) {
        Some(api) => {
            Err(SourceError::Unsupported { name: client.name().to_owned(), address: address.to_owned(), api })
        }
        None => Ok(()),
    }
}

async fn in_time<T>(
    mirrors: &Mirrors,
    name: &str,
    address: &str,
    work: impl Future<Output = Result<T, SourceError>>,
) -> Result<T, SourceError> {
    mirrors.effects().timeout(CONNECT_TIMEOUT, Box::pin(work)).await.unwrap_or_else(|_| {
        let cause = format!("no connection within {} s", CONNECT_TIMEOUT.as_secs());
        Err(SourceError::Unreachable { name: name.to_owned(), address: address.to_owned(), cause })
    })
}

impl Planner<'_> {
    /// Any node may come to lead a copy, so each must reach each broker. Returns whether this one does.
    pub(super) async fn check_nodes(&mut self) -> bool {
        let request = typed::probe_source(self.name, &self.metadata.cluster_id);
        let answers = self.mirrors.broker.ask_all(request, PROBES_TIMEOUT).await;
        let mut free = Some(0_u64);
        let mut reaches_all = false;
        for node in self.catalogue.nodes().map(|record| record.node) {
            let Some((_, (problems, free_bytes))) = answers.iter().find(|(from, _)| *from == node) else {
                let cause =
                    "it does not answer; repeat the plan once `tidelog doctor` finds it healthy".to_owned();
                self.problems.fail(Problem::Node { node: node.get(), cause });
                free = None;
                continue;
            };

            reaches_all |= node == self.mirrors.broker.node() && problems.is_empty();
            // A node that has just started has not measured its disk yet.
            free = free.filter(|_| *free_bytes > 0).map(|sum| sum.saturating_add(*free_bytes));
            self.disks.push(*free_bytes);
            for problem in problems {
                self.problems.fail(Problem::Node { node: node.get(), cause: problem.to_string() });
            }
        }

        self.plan.free_bytes = free;
        reaches_all
    }

    pub(super) fn check_capacity(&mut self) {
        let mut new = self.plan.topics.clone();
        new.retain(|topic| self.catalogue.channel(&topic.name).is_none());
        for topic in &new {
            let needed = u64::from(topic.partitions);
            let available = u64::from(PARTITIONS_PER_CHANNEL_MAX);
            if needed > available {
                let what = format!("partitions for {}", quoted(&topic.name));
                let problem = Problem::Limit { what, needed, available };
                self.verdicts.topic(&topic.name).block("it has too many partitions", problem);
            }
        }

        self.check_limit(
            "channels",
            wide(new.len()),
            wide(self.catalogue.channels_of_clients().count()),
            CHANNELS_MAX.into(),
        );

        let used = self.catalogue.channels_of_clients().map(|channel| u64::from(channel.partitions())).sum();
        let needed = new.iter().map(|topic| u64::from(topic.partitions)).sum();
        self.check_limit("partitions", needed, used, PARTITIONS_MAX.into());

        let replicas = u64::from(self.mirrors.broker.channels().copies(None));
        let bytes = new.iter().try_fold(0_u64, |sum, topic| Some(sum.saturating_add(topic.bytes?)));
        self.plan.needed_bytes = bytes.map(|bytes| bytes.saturating_mul(replicas));

        // A node has at most one replica of a partition, so a large disk does not make up for a small one.
        let usable = self.disks.iter().map(|free| bytes.unwrap_or(0).min(*free)).fold(0, u64::saturating_add);
        match (self.plan.needed_bytes, self.plan.free_bytes.map(|_| usable)) {
            (Some(needed), Some(available)) if needed > available => {
                let problem = Problem::Limit { what: "bytes of disk space".to_owned(), needed, available };
                // With an archive, the nodes need not keep all records.
                match self.mirrors.handle.archive_url() {
                    Some(_) => self.problems.warn(problem),
                    None => self.problems.fail(problem),
                }
            }
            (Some(_), _) => {}
            (None, _) => {
                let consequence = "compare them with the free disk space yourself";
                self.problems.warn(Problem::Unknown { what: "the sizes of all topics", consequence });
            }
        }
    }

    pub(super) fn check_limit(&mut self, what: &str, needed: u64, used: u64, max: u64) {
        let available = max.saturating_sub(used);
        if needed > available {
            self.problems.fail(Problem::Limit { what: what.to_owned(), needed, available });
        }
    }
}
