//! The *plan* is the report that an operator gets before creating a mirror of a source cluster. This part
//! checks that a move to this cluster neither locks a user of the source out, nor allows anybody more than the
//! source does. It also warns if this cluster lacks the source's encryption or revocations.
//!
//! Kafka's ACLs do not show everything that Kafka allows. Kafka also has super users, and may open each
//! resource without an ACL to all users. It hides the values of both settings, and shows only that they are
//! set. So the plan can only warn of such access.

use std::collections::BTreeSet;

use tidelog_messages::access::{Attributes, Effect, Operation, Operations, Principal, ResourceKind, RuleKey};
use tidelog_messages::kafka::bindings::ANONYMOUS;
use tidelog_messages::kafka::{DescribeAclsResource, DescribeUserScramCredentialsRequest, ErrorCode};
use tidelog_messages::protocol::{PlanOutcome, PlanSubject};
use tidelog_state::access::{ACLS_MAX, Acls};
use tidelog_state::cluster::events::quoted;
use tidelog_wire::codes::Coded as _;
use tidelog_wire::lengths::wide;

use super::Planner;
use crate::protection::{self, LocalGroups};
use crate::source::{SourceError, printable};
use crate::sync::problem::Problem;
use crate::sync::rules::{AclTranslation, Scope, common, covered, fences, is_tidelog};
use crate::verify::acls::{Copies, has_acl};

/// Most names in one warning.
const NAMES_PER_WARNING: usize = 20;
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const SUPER_USERS: &str = "super.users";

impl Planner<'_> {
    pub(super) async fn check_access(&mut self, reaches_all: bool) {
        let passwords = self.users_with_passwords().await;
        self.omit("passwords", passwords.clone(), "set them with `tidelog user set`");
        let passwords = passwords.unwrap_or_default();
        let mut users = passwords.clone();
        match self.client.acls().await {
            Ok(Some(acls)) => {
                Box::pin(self.check_acls(&acls, &mut users)).await;
                if reaches_all && !is_tidelog(&self.metadata.cluster_id) {
                    Box::pin(self.check_implicit_access(&acls)).await;
                }
            }
            Ok(None) if self.spec.acls => {
                let consequence = "it has no access control; allow your clients with `tidelog acl add`";
                let problem = Problem::Unknown { what: "any ACLs", consequence };
                for (subject, name) in self.closed_here(&[]) {
                    let why = "no rule opens it here";
                    self.verdicts.of(subject, &name).note(PlanOutcome::Unknown, problem.code(), why);
                }
                self.problems.warn(problem);
                self.check_unnamed(&users, &Acls::new());
            }
            Ok(None) => self.check_unnamed(&users, &Acls::new()),
            Err(error) if self.spec.acls && !matches!(error, SourceError::Unsupported { .. }) => {
                self.problems.fail(error);
            }
            Err(_) => {
                self.omit("ACLs", None, "allow your clients with `tidelog acl add`");
                for name in &users {
                    let why = "the source does not tell its permissions";
                    self.verdicts.user(name).note(PlanOutcome::Unknown, Some(Problem::UNKNOWN), why);
                }
            }
        }
        self.check_logins(&users, &passwords);
    }

    /// Warns if this cluster lacks the encryption or a revocation of the source.
    pub(super) async fn check_protection(&mut self) {
        if is_tidelog(&self.metadata.cluster_id) {
            let missing = protection::missing(&self.client, &self.catalogue).await.ok().flatten();
            for problem in missing.unwrap_or_else(|| vec![protection::UNTOLD]) {
                self.problems.warn(problem);
            }
        }
    }

    /// Only users with SCRAM have a list. The ACLs name the others.
    async fn users_with_passwords(&self) -> Option<BTreeSet<String>> {
        let listed = self.client.ask(None, DescribeUserScramCredentialsRequest { users: None }).await.ok()?;
        (listed.error_code == ErrorCode::NONE)
            .then(|| listed.results.into_iter().map(|one| one.user).collect())
    }

    fn check_logins(&mut self, users: &BTreeSet<String>, passwords: &BTreeSet<String>) {
        let mut missing = Vec::new();
        for name in users {
            let mut user = self.verdicts.user(name);
            let code = Some(Problem::USERS);
            if !Principal::is_name(name) {
                // Without a password, only an ACL that is left out has named it.
                let code = if passwords.contains(name) { code } else { Some(Problem::RULE) };
                missing.extend(passwords.contains(name).then(|| quoted(name)));
                user.note(PlanOutcome::WillNotWork, code, "no user can have its name here");
            } else if self.catalogue.user(name).is_none() {
                missing.push(quoted(name));
                match passwords.contains(name) {
                    true => user.note(PlanOutcome::WillNotWork, code, "it has no password here"),
                    false => {
                        user.note(PlanOutcome::Unknown, code, "it has no password here, and may need one");
                    }
                }
            }
        }
        for names in missing.chunks(NAMES_PER_WARNING) {
            self.problems.warn(Problem::Users { users: names.join(", ") });
        }
    }

    /// Finds the `users` that may do nothing here, although the source has their passwords.
    fn check_unnamed(&mut self, users: &BTreeSet<String>, wanted: &Acls) {
        let rules = allowances(wanted).chain(allowances(self.catalogue.acls()));
        let named: BTreeSet<&str> = rules.filter_map(|(key, _)| user_of(&key.principal)).collect();
        let allowed: BTreeSet<&str> = named.into_iter().flat_map(|rule| covered(users, rule)).collect();
        for name in users.iter().filter(|name| !allowed.contains(name.as_str())) {
            let problem = Problem::Unknown {
                what: "the permissions of users without an ACL on these topics",
                consequence: "if they need any, use `tidelog acl add`",
            };
            self.verdicts.user(name).warn(PlanOutcome::Unknown, "no rule allows it anything here", problem);
        }
    }

    /// Adds the users that the `acls` name.
    async fn check_acls(&mut self, acls: &[DescribeAclsResource], users: &mut BTreeSet<String>) {
        let scope = self.scope().await;
        let translated = scope.translate(acls);
        self.check_unnamed(users, &translated.rules);
        let allowed = allowances(&translated.rules).filter_map(|(key, _)| user_of(&key.principal));
        let inexact = translated.inexact_for.keys().filter_map(|principal| principal.strip_prefix("User:"));
        let named = allowed.chain(inexact).filter(|name| !name.ends_with('*') && *name != ANONYMOUS);
        users.extend(named.map(str::to_owned));

        for (principal, code) in &translated.inexact_for {
            for name in principal.strip_prefix("User:").into_iter().flat_map(|rule| covered(users, rule)) {
                self.verdicts.user(name).note(PlanOutcome::Unknown, *code, "an ACL is not copied as it is");
            }
        }

        self.check_denials(&scope, &translated.rules, users);
        if self.spec.acls {
            self.check_copied_rules(&scope, acls, translated);
        } else {
            self.check_own_rules(&translated.rules, users);
        }
    }

    /// The scope that the mirror would have once it has its channels and groups.
    async fn scope(&mut self) -> Scope {
        let mut scope = Scope::of(&self.catalogue, self.name, self.spec, &self.metadata.cluster_id);
        scope.others.retain(|name| !self.has_topic(name));
        scope.followed.extend(self.plan.topics.iter().map(|topic| topic.name.clone()));
        if self.spec.acls {
            let found = scope.find_local_groups(self.mirrors, &mut LocalGroups::default()).await;
            self.problems.check(found);
        }

        // A local group that gets copied offsets is no longer local.
        for name in self.plan.groups.iter().chain(&self.plan.share_groups) {
            scope.local_groups.remove(name);
            scope.groups.insert(name.clone());
        }
        scope
    }

    fn check_copied_rules(
        &mut self,
        scope: &Scope,
        acls: &[DescribeAclsResource],
        translated: AclTranslation,
    ) {
        let AclTranslation { rules, inexact, .. } = translated;
        let new = rules.keys().filter(|key| !self.catalogue.acls().contains_key(*key)).count();
        self.check_limit("rules", wide(new), wide(self.catalogue.acls().len()), ACLS_MAX.into());
        let left_out = inexact.iter().filter_map(Problem::left_out_acl).map(str::to_owned).collect();
        self.omit("ACLs", Some(left_out), "the warnings say why");

        let groups = self.plan.groups.iter().chain(&self.plan.share_groups).cloned().collect();
        let copies = Copies { channels: &scope.followed, groups: &groups };
        let surplus = copies.surplus(&scope.in_effect, &scope.copied, acls, scope.is_tidelog);
        fences(&rules, &rules).chain(inexact).chain(surplus).for_each(|problem| self.problems.warn(problem));
        self.plan.rules = texts(&rules).collect();
    }

    /// Without `--acls`, the rules of this cluster must allow what the `wanted` ones do.
    fn check_own_rules(&mut self, wanted: &Acls, users: &BTreeSet<String>) {
        self.omit("ACLs", Some(texts(wanted).collect()), "add `--acls`, or use `tidelog acl add`");
        let Some(first) = texts(wanted).next() else { return };
        let acl = format!("{} (and {} more)", quoted(&first), wanted.len() - 1);
        let problem = Problem::Rule { acl, reason: "the mirror has no `--acls`".to_owned() };

        let own = self.catalogue.acls();
        for (key, operations) in allowances(wanted).filter(|(key, operations)| !grants(own, key, operations))
        {
            for name in user_of(&key.principal).into_iter().flat_map(|rule| covered(users, rule)) {
                let user = Principal::User(name.to_owned());
                // Narrower rules may be enough for it.
                let has_rule = allowances(own).any(|(rule, _)| rule.principal.covers(&user));
                let outcome = if has_rule { PlanOutcome::Unknown } else { PlanOutcome::WillNotWork };
                let why = format!("it lacks {} on {}", Operation::list_text(operations), key.resource);
                self.verdicts.user(name).note(outcome, problem.code(), &printable(&why));
            }
        }
        self.problems.warn(problem);
    }

    /// Finds the users that a denial stops here: one of this cluster, or a copied denial that stops producers.
    fn check_denials(&mut self, scope: &Scope, wanted: &Acls, users: &BTreeSet<String>) {
        let is_own = |key: &RuleKey| !wanted.contains_key(key) && !scope.copied.contains_key(key);
        for (denial, denied) in denials(&scope.in_effect).filter(|(key, _)| is_own(key)) {
            for name in stopped(denial, denied, wanted, users) {
                let problem = Problem::OwnDenial { rule: quoted(&denial.with(denied.clone()).to_string()) };
                // The user may connect from another address.
                let outcome = denial.from.map_or(PlanOutcome::WillNotWork, |_| PlanOutcome::Unknown);
                self.verdicts.user(name).warn(outcome, "a denial of this cluster stops it", problem);
            }
        }

        let writing = Operations::from([Operation::Write]);
        for (denial, denied) in denials(wanted).filter(|_| self.spec.acls) {
            for name in stopped(denial, &(denied & &writing), wanted, users) {
                let why = "a copied denial stops its producers";
                self.verdicts.user(name).note(PlanOutcome::Unknown, Some(Problem::FENCE), why);
            }
        }
    }

    /// What a Kafka may allow without an ACL.
    async fn check_implicit_access(&mut self, acls: &[DescribeAclsResource]) {
        let broker = self.metadata.brokers.first_key_value();
        let settings =
            protection::broker_settings(&self.client, broker, &[ALLOW_EVERYONE, SUPER_USERS]).await.ok();
        let may_have = |key: &str| {
            let is_off = |value: &Option<String>| value.as_deref().is_some_and(|text| text == "false");
            settings.as_ref().is_none_or(|all| all.iter().any(|one| one.name == key && !is_off(&one.value)))
        };
        if may_have(SUPER_USERS) {
            self.omit("super users", None, "name them in `access.admins`");
        }

        if !may_have(ALLOW_EVERYONE) {
            return;
        }

        for part in self.closed_here(acls).chunks(NAMES_PER_WARNING) {
            let text = |(subject, name): &(PlanSubject, String)| match subject {
                PlanSubject::Topic => format!("topic {}", quoted(name)),
                PlanSubject::Group | PlanSubject::User => {
                    format!("consumer group or share group {}", quoted(name))
                }
            };
            let problem = Problem::NoAcl { resources: part.iter().map(text).collect::<Vec<_>>().join(", ") };
            for (subject, name) in part {
                let why = "it has no ACL, so it may be open at the source and is closed here";
                self.verdicts.of(*subject, name).note(PlanOutcome::Unknown, problem.code(), why);
            }
            self.problems.warn(problem);
        }
    }

    /// The planned topics and groups that neither the `acls` of the source nor an allowance of this cluster cover.
    fn closed_here(&self, acls: &[DescribeAclsResource]) -> Vec<(PlanSubject, String)> {
        let topics =
            self.plan.topics.iter().map(|topic| (PlanSubject::Topic, ResourceKind::Channel, &topic.name));
        let groups = self.plan.groups.iter().chain(&self.plan.share_groups);
        let all = topics.chain(groups.map(|name| (PlanSubject::Group, ResourceKind::ConsumerGroup, name)));
        let is_closed = |kind, name: &str| {
            !has_acl(acls, kind, name)
                && !allowances(self.catalogue.acls()).any(|(key, _)| key.resource.covers(kind, name))
        };

        all.filter(|(_, kind, name)| is_closed(*kind, name))
            .map(|(subject, _, name)| (subject, name.clone()))
            .collect()
    }
}

fn allowances(rules: &Acls) -> impl Iterator<Item = (&RuleKey, &Operations)> {
    rules.iter().filter(|(key, _)| key.effect == Effect::Allow)
}

fn denials(rules: &Acls) -> impl Iterator<Item = (&RuleKey, &Operations)> {
    rules.iter().filter(|(key, _)| key.effect == Effect::Deny)
}

fn texts(rules: &Acls) -> impl Iterator<Item = String> {
    rules.iter().map(|(key, operations)| printable(&key.with(operations.clone()).to_string()))
}

/// The name of a user in a rule. It may end with `*`.
fn user_of(principal: &Principal) -> Option<&str> {
    if let Principal::User(name) = principal { Some(name) } else { None }
}

/// Whether `rules` allow all that `wanted` does with these `operations`.
fn grants(rules: &Acls, wanted: &RuleKey, operations: &Operations) -> bool {
    operations.iter().all(|operation| {
        allowances(rules).any(|(key, listed)| {
            key.principal.covers(&wanted.principal)
                && key.resource.covers(wanted.resource.kind, &wanted.resource.name)
                && (key.from.is_none() || key.from == wanted.from)
                && operation.is_in(listed)
        })
    })
}

/// Those of the `users` from whom `denial` takes a part of what `rules` allow.
fn stopped<'a>(
    denial: &RuleKey,
    denied: &Operations,
    rules: &'a Acls,
    users: &'a BTreeSet<String>,
) -> BTreeSet<&'a str> {
    let everywhere = RuleKey { from: None, ..denial.clone() };
    let overlapping = allowances(rules).filter(|(key, listed)| {
        key.resource.kind == denial.resource.kind
            && common(&key.resource.name, &denial.resource.name).is_some()
            && denied.iter().any(|operation| operation.is_in(listed))
    });
    let names =
        overlapping.filter_map(|(key, _)| user_of(&key.principal)).flat_map(|rule| covered(users, rule));

    names
        .filter(|name| everywhere.holds_for(&Principal::User((*name).to_owned()), &Attributes::default()))
        .collect()
}
