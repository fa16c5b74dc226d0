//! The plan: what a new mirror would copy, and what would go wrong. It changes nothing on either side.
//!
//! It uses the translations of `sync`, so it lists exactly what that would leave out. A *blocker* is something that the
//! mirror should copy and cannot. A *warning* is left out on purpose, or cannot be known.
//!
//! | file | checks |
//! |---|---|
//! | this one | topics, names, settings and permissions |
//! | `readers` | groups, ACLs and users |
//! | `capacity` | limits, disks, and the way from each node to each broker |

mod capacity;
mod readers;

use std::sync::Arc;

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{ApiKey, MetadataRequest, bindings};
use tidelog_messages::protocol::{ErrorReply, MirrorPlan, MirrorSpec, PlannedTopic, matches_pattern};
use tidelog_state::channels::check_name;
use tidelog_state::cluster::events::quoted;
use tidelog_state::machine::Catalogue;

use crate::source::{Client, Metadata};
use crate::sync::problem::{Problem, Problems};
use crate::sync::topics::{TOPICS_AT_ONCE, partitions};
use crate::sync::visibility::Sizes;
use crate::sync::{settings, visibility};
use crate::{Mirrors, refused};
pub(crate) use capacity::probe;

/// For each API and its first useful version: what a source without it does not tell, and the consequence.
const OPTIONAL: [(ApiKey, i16, &str, &str); 5] = [
    (
        ApiKey::Fetch,
        13,
        "the ids of its topics in a fetch",
        "only a comparison of the last batch notices a recreated or truncated topic; run `tidelog mirror verify` before a promotion",
    ),
    (
        ApiKey::DescribeConfigs,
        0,
        "the settings of its topics",
        "the channels get the defaults of this cluster, and the mirror assumes that no topic is compacted",
    ),
    (
        ApiKey::DescribeAcls,
        0,
        "any permissions",
        "no ACL is copied, and it may hide topics; check their list",
    ),
    (
        ApiKey::ListGroups,
        0,
        "its groups",
        "the mirror copies only those that `--groups` names in full, and a promotion may not see their members",
    ),
    (
        ApiKey::OffsetFetch,
        7,
        "which group offsets are in open transactions",
        "stop transactional clients before a promotion",
    ),
];

/// A plan in progress.
struct Planner<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    spec: &'a MirrorSpec,
    client: Client,
    metadata: Metadata,
    catalogue: Arc<Catalogue>,
    /// The free bytes of each node that has answered.
    disks: Vec<u64>,
    plan: MirrorPlan,
    problems: Problems,
}

/// Makes the plan. With `adopt`, a read-only channel does not take the name of its topic.
///
/// # Errors
/// This node cannot reach the source, or cannot log in.
pub(crate) async fn plan(
    mirrors: &Mirrors,
    name: &str,
    spec: &MirrorSpec,
    adopt: bool,
) -> Result<MirrorPlan, ErrorReply> {
    let client = mirrors.client(name, None);
    let metadata = client.metadata(None).await.map_err(refused)?;
    let (cluster_id, brokers) = (metadata.cluster_id.clone(), metadata.brokers.values().cloned().collect());
    let plan = MirrorPlan { cluster_id, brokers, ..MirrorPlan::default() };
    mirrors.broker.catch_up_catalogue().await;
    let (catalogue, problems) = (mirrors.catalogue(), Problems::default());
    let mut planner =
        Planner { mirrors, name, spec, client, metadata, catalogue, disks: Vec::new(), plan, problems };
    // Each further question to a broker that this node does not reach would wait for a timeout.
    let reaches_all = Box::pin(planner.check_nodes()).await;
    let sizes = match reaches_all {
        true => visibility::sizes(&planner.client, &planner.metadata).await.unwrap_or_default(),
        false => Sizes::new(),
    };
    planner.list_topics(&sizes, adopt);
    planner.check_capacity();
    Box::pin(planner.check_source(&sizes)).await;
    Box::pin(planner.check_settings()).await;
    if reaches_all {
        Box::pin(planner.check_groups()).await;
    }
    Box::pin(planner.check_access()).await;
    let Problems { failures: blockers, warnings } = planner.problems;
    Ok(MirrorPlan { blockers, warnings, ..planner.plan })
}

impl Planner<'_> {
    fn list_topics(&mut self, sizes: &Sizes, adopt: bool) {
        for (name, topic) in &self.metadata.topics {
            if topic.is_internal || !self.spec.has_topic(name) {
                continue;
            }
            if let Err(reason) = check_name(name) {
                self.problems.fail(Problem::not_stored(format!("channel {}", quoted(name)), reason));
                continue;
            }
            self.problems.check(self.client.check(ApiKey::Metadata, &quoted(name), topic.error_code));
            let is_taken =
                self.catalogue.channel(name).filter(|channel| channel.is_live()).is_some_and(|channel| {
                    let is_own =
                        self.catalogue.link(channel.generation).is_some_and(|link| link.mirror == self.name);
                    !(is_own || adopt && channel.settings.is_read_only())
                });
            if is_taken {
                self.problems.fail(Problem::Taken { topic: name.clone() });
            }
            let sizes = sizes.get(name).filter(|sizes| sizes.len() >= topic.partitions.len());
            let bytes = sizes.map(|sizes| sizes.values().copied().fold(0, u64::saturating_add));
            self.plan.topics.push(PlannedTopic { name: name.clone(), partitions: partitions(topic), bytes });
        }
        for pattern in &self.spec.topics {
            if !self.plan.topics.iter().any(|topic| matches_pattern(pattern, &topic.name)) {
                self.problems.warn(Problem::NoMatch { pattern: pattern.clone() });
            }
        }
    }

    fn has_topic(&self, name: &str) -> bool {
        self.plan.topics.binary_search_by(|topic| topic.name.as_str().cmp(name)).is_ok()
    }

    /// What the source cannot tell, and what it does not allow the mirror's user.
    async fn check_source(&mut self, sizes: &Sizes) {
        for (api, first, what, consequence) in OPTIONAL {
            let is_used =
                !self.spec.groups.is_empty() || !matches!(api, ApiKey::ListGroups | ApiKey::OffsetFetch);
            let version = self.problems.check(self.client.version(None, api).await);
            if is_used && version.is_some_and(|version| version < Some(first)) {
                self.problems.warn(Problem::Unknown { what, consequence });
            }
        }
        if self.problems.check(visibility::check_cluster(&self.client).await) == Some(false) {
            return;
        }
        let hidden = visibility::hidden(&self.client, &self.metadata, self.spec, sizes).await;
        let mut hidden = self.problems.check(hidden).unwrap_or_default();
        let request = MetadataRequest {
            allow_auto_topic_creation: false,
            include_topic_authorized_operations: true,
            ..Default::default()
        };
        for topic in self.problems.check(self.client.ask(None, request).await).unwrap_or_default().topics {
            // A negative number means that the source does not tell.
            let allowed = topic.topic_authorized_operations;
            let is_denied = allowed >= 0 && allowed & (1 << bindings::number(Operation::Read)) == 0;
            hidden.extend(topic.name.filter(|name| is_denied && self.has_topic(name)));
        }
        hidden.into_iter().for_each(|topic| self.problems.fail(Problem::Hidden { topic }));
    }

    async fn check_settings(&mut self) {
        let names: Vec<String> = self.plan.topics.iter().map(|topic| topic.name.clone()).collect();
        for names in names.chunks(TOPICS_AT_ONCE) {
            let Some(found) = self.problems.check(settings::read(&self.client, names).await) else { return };
            for (name, wanted) in found {
                let Some(wanted) = self.problems.check(wanted) else { continue };
                wanted.problems(&name).into_iter().for_each(|problem| self.problems.warn(problem));
                if wanted.is_tiered {
                    let consequence = "the copies need more disk space than the plan shows";
                    self.problems
                        .warn(Problem::Unknown { what: "the size of its tiered storage", consequence });
                }
            }
        }
    }
}
