//! The *plan* tells an operator in advance what a new mirror would copy, and what would go wrong. It changes
//! neither cluster.
//!
//! The plan translates settings and ACLs with the code of `sync` (the task that copies them), so it lists the
//! settings and ACLs that a running mirror would leave out. A *blocker* is something that the mirror should
//! copy and cannot, and it prevents the creation of the mirror. A *warning* is something that the mirror leaves
//! out on purpose, or cannot know. Each topic, consumer group, share group and user also gets a *verdict*:
//! whether it will work after a *promotion*, which makes the copies writable for the clients.
//!
//! | file | checks |
//! |---|---|
//! | this file | topics, names, settings, and the permissions of the mirror's user |
//! | `readers` | consumer groups and share groups |
//! | `access` | users, ACLs, encryption and revocations |
//! | `deadline` | the time for the first copy of compacted topics |
//! | `omissions` | what the mirror does not copy |
//! | `verdicts` | no check: collects the verdicts |
//! | `capacity` | limits, disks, and whether each node reaches each broker |

mod access;
mod capacity;
mod deadline;
mod omissions;
mod readers;
mod verdicts;

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{ApiKey, MetadataRequest, bindings};
use tidelog_messages::protocol::{
    ErrorReply, MirrorPlan, MirrorSpec, PlanOutcome, PlanSubject, PlannedTopic, matches_pattern,
};
use tidelog_state::channels::check_name;
use tidelog_state::cluster::events::quoted;
use tidelog_state::machine::Catalogue;
use tidelog_wire::codes::Coded as _;

use crate::source::{Client, Metadata};
use crate::sync::problem::{Problem, Problems};
use crate::sync::topics::{TOPICS_AT_ONCE, partitions};
use crate::sync::visibility::Sizes;
use crate::sync::{settings, visibility};
use crate::{Mirrors, refused};
pub(crate) use capacity::probe;
use deadline::FirstCopy;
use verdicts::Verdicts;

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
    /// The problems that are not about a single topic, group or user.
    problems: Problems,
    verdicts: Verdicts,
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
    let cluster_id = metadata.cluster_id.clone();
    let brokers = metadata.brokers.values().cloned().collect();
    let plan = MirrorPlan { cluster_id, brokers, ..MirrorPlan::default() };
    mirrors.broker.catch_up_catalogue().await;

    let catalogue = mirrors.catalogue();
    let problems = Problems::default();
    let verdicts = Verdicts::default();
    let mut planner = Planner {
        mirrors,
        name,
        spec,
        client,
        metadata,
        catalogue,
        disks: Vec::new(),
        plan,
        problems,
        verdicts,
    };

    // Each further question to a broker that this node does not reach would wait for a timeout.
    let reaches_all = Box::pin(planner.check_nodes()).await;
    let sizes = match reaches_all {
        true => visibility::sizes(&planner.client, &planner.metadata).await.unwrap_or_default(),
        false => Sizes::new(),
    };
    planner.list_topics(&sizes, adopt);
    planner.check_capacity();
    Box::pin(planner.check_source(&sizes)).await;
    Box::pin(planner.check_settings(&sizes)).await;
    if reaches_all {
        Box::pin(planner.check_groups()).await;
    }

    Box::pin(planner.check_access(reaches_all)).await;
    Box::pin(planner.check_protection()).await;
    Box::pin(planner.list_omissions(reaches_all)).await;

    let (verdicts, Problems { failures: blockers, warnings }) = planner.verdicts.finish(planner.problems);
    let mut plan = MirrorPlan { blockers, warnings, verdicts, ..planner.plan };
    if adopt && plan.is_blocked() {
        note_adoption(&mut plan, &planner.catalogue, name, None);
    }
    Ok(plan)
}

/// Lowers the verdicts of the topics whose channels the mirror `name` would have to adopt, unless they are among the `adopted`.
/// That is `None` if nobody has compared the channels.
pub(crate) fn note_adoption(
    plan: &mut MirrorPlan,
    catalogue: &Catalogue,
    name: &str,
    adopted: Option<&BTreeSet<String>>,
) {
    for verdict in plan.verdicts.iter_mut().filter(|verdict| verdict.subject == PlanSubject::Topic) {
        let Some(channel) = catalogue.channel(&verdict.name).filter(|channel| channel.is_live()) else {
            continue;
        };
        let is_own = catalogue.link(channel.generation).is_some_and(|link| link.mirror == name);
        let (outcome, why) = match adopted {
            _ if is_own => continue,
            Some(names) if names.contains(&verdict.name) => continue,
            Some(_) => (PlanOutcome::WillNotWork, "its channel differs, and is not adopted"),
            None => (PlanOutcome::Unknown, "its channel is not compared yet"),
        };
        verdicts::lower(verdict, outcome, Problem::Taken { topic: verdict.name.clone() }.code(), why);
    }
}

impl Planner<'_> {
    fn list_topics(&mut self, sizes: &Sizes, adopt: bool) {
        for (name, topic) in &self.metadata.topics {
            if topic.is_internal || !self.spec.has_topic(name) {
                continue;
            }

            let mut verdict = self.verdicts.topic(name);
            if let Err(reason) = check_name(name) {
                let problem = Problem::not_stored(format!("channel {}", quoted(name)), reason);
                verdict.block("no channel can have its name", problem);
                continue;
            }
            if let Err(error) = self.client.check(ApiKey::Metadata, &quoted(name), topic.error_code) {
                verdict.block("the source does not describe it", error);
            }

            let is_taken =
                self.catalogue.channel(name).filter(|channel| channel.is_live()).is_some_and(|channel| {
                    let is_own =
                        self.catalogue.link(channel.generation).is_some_and(|link| link.mirror == self.name);
                    !(is_own || adopt && channel.settings.is_read_only())
                });

            if is_taken {
                verdict.block("a channel has its name", Problem::Taken { topic: name.clone() });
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
                if api == ApiKey::DescribeConfigs {
                    for topic in &self.plan.topics {
                        let why = "its settings are unknown";
                        self.verdicts.topic(&topic.name).note(
                            PlanOutcome::Unknown,
                            Some(Problem::UNKNOWN),
                            why,
                        );
                    }
                }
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

        for topic in hidden {
            let problem = Problem::Hidden { topic: topic.clone() };
            self.verdicts.topic(&topic).block("the mirror's user may not read it", problem);
        }
    }

    async fn check_settings(&mut self, sizes: &Sizes) {
        let first_copy = FirstCopy::of(self, sizes);
        let names: Vec<String> = self.plan.topics.iter().map(|topic| topic.name.clone()).collect();
        for names in names.chunks(TOPICS_AT_ONCE) {
            let Some(found) = self.problems.check(settings::read(&self.client, names).await) else { return };
            for (name, wanted) in found {
                match wanted {
                    Ok(wanted) => {
                        self.check_values(&name, &wanted);
                        self.check_deadline(&first_copy, &name, &wanted.values);
                    }
                    Err(error) => {
                        self.verdicts.topic(&name).block("the source does not tell its settings", error);
                    }
                }
            }
        }
    }

    fn check_values(&mut self, name: &str, wanted: &settings::WantedSettings) {
        let mut verdict = self.verdicts.topic(name);
        for problem in wanted.problems(name) {
            verdict.warn(PlanOutcome::Unknown, "a setting is not copied as it is", problem);
        }
        if wanted.is_tiered {
            let consequence = "the copies need more disk space than the plan shows";
            let problem = Problem::Unknown { what: "the size of its tiered storage", consequence };
            verdict.warn(PlanOutcome::Unknown, "its size is unknown", problem);
        }
    }
}
