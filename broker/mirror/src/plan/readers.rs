//! What the clients of the source would find here: their groups, their permissions and their users.

use std::collections::BTreeSet;

use tidelog_messages::access::{Effect, Principal};
use tidelog_messages::kafka::DescribeUserScramCredentialsRequest;
use tidelog_state::access::ACLS_MAX;
use tidelog_state::cluster::events::quoted;
use tidelog_state::groups::{CLAIMS_MAX, CONSUMER_GROUPS_MAX, METADATA_BYTES_MAX};
use tidelog_state::queues::SHARE_GROUPS_MAX;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::lengths::wide;

use super::Planner;
use crate::source::{SourceError, printable};
use crate::sync::groups::{Group, Kind, Listing, Offsets};
use crate::sync::problem::Problem;
use crate::sync::queues;
use crate::sync::rules::{Scope, fences};

/// So many missing users are in one warning.
const USERS_PER_WARNING: usize = 20;

impl Planner<'_> {
    /// Lists the groups with offsets in the planned topics.
    pub(super) async fn check_groups(&mut self) {
        let Some(listing) = self.problems.check(Listing::read(&self.client, &self.metadata, self.spec).await)
        else {
            return;
        };
        let found = listing.offsets(&self.client, false).await;
        for (group, offsets) in found {
            let mut offsets = self.problems.check(offsets).unwrap_or_default();
            offsets.retain(|((topic, _), _)| self.has_topic(topic));
            if !offsets.is_empty() {
                self.add_group(group, &offsets);
            }
        }
        self.plan.groups.sort_unstable();
        self.plan.share_groups.sort_unstable();
        queues::read(self.mirrors, &self.client, self.spec, &self.plan.share_groups, &mut self.problems)
            .await;

        let catalogue = self.mirrors.catalogue();
        let new = self.plan.groups.iter().filter(|name| catalogue.claim(name).is_none()).count();
        let coordinators = catalogue.data_groups().filter(|group| catalogue.may_coordinate(*group)).count();
        let max = (wide(coordinators) * u64::from(CONSUMER_GROUPS_MAX)).min(CLAIMS_MAX.into());
        self.check_limit("consumer groups", wide(new), wide(catalogue.claim_count()), max);
        let shared = catalogue.share_groups();
        let new = self.plan.share_groups.iter().filter(|name| shared.get(name).is_none()).count();
        self.check_limit("share groups", wide(new), wide(shared.iter().len()), wide(SHARE_GROUPS_MAX));
    }

    fn add_group(&mut self, Group { name, kind, .. }: &Group, offsets: &Offsets) {
        let problem = |result| Problem::Group { group: name.clone(), result };
        let is_shared_here = self.catalogue.share_groups().has_subscribed(name);
        if !(1..=TEXT_BYTES_MAX).contains(&name.len()) {
            self.problems.fail(problem("a name has 1 to 255 bytes here; leave it out of `--groups`"));
        }
        if offsets.iter().any(|(_, at)| at.as_ref().is_ok_and(|at| at.metadata.len() > METADATA_BYTES_MAX)) {
            self.problems
                .fail(problem("a commit has more than 4096 bytes of metadata; leave it out of `--groups`"));
        }
        if *kind == Kind::Consumer {
            self.plan.groups.push(printable(name));
            if is_shared_here {
                self.problems.fail(problem(
                    "a share group of this cluster has its name; delete that, or change `--groups`",
                ));
            }
            return;
        }
        self.plan.share_groups.push(printable(name));
        self.problems.warn(problem(
            "only the first unfinished offset of each queue is copied, so later jobs may run again; retry or discard its dead \
             letters at the source",
        ));
        if !is_shared_here && self.catalogue.claim(name).is_some() {
            self.problems
                .warn(problem("it cannot be copied while a consumer group of this cluster has its name"));
        }
    }

    pub(super) async fn check_access(&mut self) {
        // Only users with SCRAM have a list. The ACLs name the others.
        let listed = self.client.ask(None, DescribeUserScramCredentialsRequest { users: None }).await;
        let mut users: BTreeSet<String> =
            listed.unwrap_or_default().results.into_iter().map(|one| one.user).collect();
        let acls = match self.client.acls().await {
            Ok(Some(acls)) => acls,
            Err(SourceError::Unsupported { .. }) => Vec::new(),
            Ok(None) | Err(_) if !self.spec.acls => Vec::new(),
            Ok(None) => {
                let consequence = "it has no access control; allow your clients with `tidelog acl add`";
                return self.problems.warn(Problem::Unknown { what: "any ACLs", consequence });
            }
            Err(error) => return self.problems.fail(error),
        };
        let mut scope = Scope::of(&self.catalogue, self.name, self.spec, &self.metadata.cluster_id);
        scope.others.retain(|name| !self.has_topic(name));
        scope.followed.extend(self.plan.topics.iter().map(|topic| topic.name.clone()));
        scope.groups.extend(self.plan.groups.iter().chain(&self.plan.share_groups).cloned());
        let translated = scope.translate(&acls);
        let mut rules = Vec::new();
        for (key, operations) in &translated.rules {
            rules.push(printable(&key.with(operations.clone()).to_string()));
            if let (Effect::Allow, Principal::User(name)) = (key.effect, &key.principal) {
                users.insert(name.clone());
            }
        }
        users.retain(|name| !name.ends_with('*') && self.catalogue.user(name).is_none());
        for names in users.iter().map(|name| quoted(name)).collect::<Vec<_>>().chunks(USERS_PER_WARNING) {
            self.problems.warn(Problem::Users { users: names.join(", ") });
        }
        if self.spec.acls {
            let new = translated.rules.keys().filter(|key| !self.catalogue.acls().contains_key(*key)).count();
            self.check_limit("rules", wide(new), wide(self.catalogue.acls().len()), ACLS_MAX.into());
            fences(&translated.rules, &translated.rules)
                .chain(translated.inexact)
                .for_each(|problem| self.problems.warn(problem));
            self.plan.rules = rules;
        } else if let Some((first, others)) = rules.split_first() {
            let acl = format!("{} (and {} more)", quoted(first), others.len());
            self.problems.warn(Problem::Rule { acl, reason: "the mirror has no `--acls`".to_owned() });
        }
    }
}
