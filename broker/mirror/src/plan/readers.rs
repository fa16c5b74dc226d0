//! The *plan* is the report that an operator gets before creating a mirror of a source cluster. This part
//! checks whether the source's consumer groups and share groups can continue in this cluster.
//!
//! That depends on the protocol, the name and the settings of each consumer group or share group, and on the
//! topics that it reads.

use std::collections::BTreeSet;
use std::slice;

use tidelog_messages::protocol::PlanOutcome;
use tidelog_state::groups::{CLAIMS_MAX, CONSUMER_GROUPS_MAX, METADATA_BYTES_MAX};
use tidelog_state::queues::SHARE_GROUPS_MAX;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::lengths::wide;

use super::Planner;
use crate::protection::LocalGroups;
use crate::source::printable;
use crate::sync::groups::{Group, Kind, Listing, Offsets};
use crate::sync::problem::{Problem, Problems};
use crate::sync::queues;
use crate::sync::rules::Scope;

impl Planner<'_> {
    /// Lists the consumer groups and share groups with offsets in the planned topics.
    pub(super) async fn check_groups(&mut self) {
        let Some(listing) = self.problems.check(Listing::read(&self.client, &self.metadata, self.spec).await)
        else {
            return;
        };
        let mut others = BTreeSet::new();

        for (group, offsets) in listing.offsets(&self.client, false).await {
            match offsets {
                Ok(offsets) if offsets.iter().any(|((topic, _), _)| self.has_topic(topic)) => {
                    self.check_protocol(group);
                    self.check_topics_of(group, &offsets);
                    self.add_group(group, &offsets);
                }
                Ok(offsets) => {
                    // A group that has not committed yet may read any topic.
                    if offsets.is_empty() {
                        self.check_protocol(group);
                    }
                    others.insert(group.name.clone());
                }
                Err(error) => {
                    self.verdicts.group(&group.name).block("the source does not tell its offsets", error);
                }
            }
        }

        self.omit("groups without offsets in these topics", Some(others), "they begin anew here");
        self.plan.groups.sort_unstable();
        self.plan.share_groups.sort_unstable();
        Box::pin(self.check_share_settings()).await;
        Box::pin(self.check_local_names()).await;

        let catalogue = self.mirrors.catalogue();
        let new = self.plan.groups.iter().filter(|name| catalogue.claim(name).is_none()).count();
        let coordinators = catalogue.data_groups().filter(|group| catalogue.may_coordinate(*group)).count();
        let max = (wide(coordinators) * u64::from(CONSUMER_GROUPS_MAX)).min(CLAIMS_MAX.into());
        self.check_limit("consumer groups", wide(new), wide(catalogue.claim_count()), max);

        let shared = catalogue.share_groups();
        let new = self.plan.share_groups.iter().filter(|name| shared.get(name).is_none()).count();
        self.check_limit("share groups", wide(new), wide(shared.iter().len()), wide(SHARE_GROUPS_MAX));
    }

    fn check_protocol(&mut self, Group { name, is_streams, .. }: &Group) {
        if *is_streams {
            let result = "it uses `group.protocol=streams`, which tidelog lacks; start its application here with \
                          `group.protocol=classic`, which continues at the copied offsets";
            let problem = Problem::Group { group: name.clone(), result };
            self.verdicts.group(name).warn(PlanOutcome::WillNotWork, "it uses the streams protocol", problem);
        }
    }

    /// A group works only as well as the topics that it reads.
    fn check_topics_of(&mut self, Group { name, .. }: &Group, offsets: &Offsets) {
        let topics: BTreeSet<&str> = offsets.iter().map(|((topic, _), _)| topic.as_str()).collect();
        for topic in topics {
            if self.has_topic(topic) {
                let (outcome, code) = self.verdicts.topic(topic).outcome();
                if outcome != PlanOutcome::Works {
                    self.verdicts.group(name).note(outcome, code, &printable(&format!("it reads `{topic}`")));
                }
            } else if self.metadata.topics.contains_key(topic) && self.catalogue.channel(topic).is_none() {
                let result = "it also has offsets in topics that this cluster will lack; if it still reads them, widen `--topics`";
                let problem = Problem::Group { group: name.clone(), result };
                self.verdicts.group(name).warn(PlanOutcome::Unknown, "it also reads other topics", problem);
            }
        }
    }

    fn add_group(&mut self, Group { name, kind, .. }: &Group, offsets: &Offsets) {
        let problem = |result| Problem::Group { group: name.clone(), result };
        let is_shared_here = self.catalogue.share_groups().has_subscribed(name);
        let mut planned = offsets.iter().filter(|((topic, _), _)| self.has_topic(topic));
        let has_long_metadata =
            planned.any(|(_, at)| at.as_ref().is_ok_and(|at| at.metadata.len() > METADATA_BYTES_MAX));
        let mut verdict = self.verdicts.group(name);
        if !(1..=TEXT_BYTES_MAX).contains(&name.len()) {
            let problem = problem("a name has 1 to 255 bytes here; leave it out of `--groups`");
            verdict.block("no group can have its name here", problem);
        }

        if has_long_metadata {
            let problem =
                problem("a commit has more than 4096 bytes of metadata; leave it out of `--groups`");
            verdict.block("a commit is too large", problem);
        }
        if *kind == Kind::Consumer {
            self.plan.groups.push(printable(name));
            if is_shared_here {
                let problem =
                    problem("a share group of this cluster has its name; delete that, or change `--groups`");
                verdict.block("a share group has its name", problem);
            }
            return;
        }

        self.plan.share_groups.push(printable(name));
        self.problems.warn(problem(
            "only the first unfinished offset of each queue is copied, so later jobs may run again; retry or discard its dead \
             letters at the source",
        ));
        if !is_shared_here && self.catalogue.claim(name).is_some() {
            let problem = problem("it cannot be copied while a consumer group of this cluster has its name");
            verdict.warn(PlanOutcome::WillNotWork, "a consumer group has its name", problem);
        }
    }

    async fn check_local_names(&mut self) {
        let mut others = Scope::of(&self.catalogue, self.name, self.spec, &self.metadata.cluster_id).others;
        others.retain(|name| !self.has_topic(name));
        let planned: BTreeSet<String> =
            self.plan.groups.iter().chain(&self.plan.share_groups).cloned().collect();
        let is_planned = |name: &str| planned.contains(name);
        let found = LocalGroups::default().find(self.mirrors, &is_planned, &others).await;

        for name in self.problems.check(found).unwrap_or_default() {
            let result = "a group of this cluster has its name and reads other channels, so the two would share their \
                          members and permissions; rename one, or change `--groups`";
            let problem = Problem::Group { group: name.clone(), result };
            self.verdicts.group(&name).warn(PlanOutcome::Unknown, "a local group has its name", problem);
        }
    }

    async fn check_share_settings(&mut self) {
        let groups = self.plan.share_groups.clone();
        // One request is enough if no group has a problem.
        let all = self.share_problems(&groups).await;
        if all.failures.is_empty() && all.warnings.is_empty() {
            return;
        }

        for name in &groups {
            let Problems { failures, warnings } = self.share_problems(slice::from_ref(name)).await;
            let mut verdict = self.verdicts.group(name);
            for problem in failures {
                verdict.block("its settings cannot be copied", problem);
            }
            for problem in warnings {
                verdict.warn(PlanOutcome::Unknown, "a setting is not copied", problem);
            }
        }
    }

    async fn share_problems(&self, groups: &[String]) -> Problems {
        let mut problems = Problems::default();
        Box::pin(queues::read(self.mirrors, &self.client, self.spec, groups, &mut problems)).await;
        problems
    }
}
