//! Copies the ACLs of a source, and never allows more than the source does.
//!
//! A literal copy would be dangerous: an ACL for `*` would also cover the channels of other tenants here, and
//! some of Kafka's ACLs have no equivalent. So each ACL is translated into *rules* of this cluster:
//!
//! 1. A rule is narrowed to the mirror's topics, consumer groups and share groups. So `*` opens and closes no
//!    other channel of this cluster, and none of its [local groups](LocalGroups): the consumer groups and share
//!    groups that read only such other channels. A rule for transactional ids cannot be narrowed, and is copied
//!    whole.
//! 2. A denial also covers its overlap with each copied allowance, including names that do not exist yet. So
//!    narrowing a denial never uncovers an allowance.
//! 3. If no rule has the same meaning as an ACL, an allowance is left out, and a denial is widened.
//! 4. Denials are added before allowances, and removed after them. So an interrupted change never allows too
//!    much.
//!
//! A *promotion* makes a copy writable, and its clients then move here. Operators may close such a topic at the
//! source. That must not lock out the clients that have moved here. So no new rule covers a promoted channel,
//! and a rule stays as it is once all its channels are promoted.
//!
//! Before a promotion, a denial may be a permanent ban, or a *fence* that only stops producers for the move.
//! Only an operator knows which it is. So the denial is copied, and [`fences`] warns of it in `mirror plan`,
//! the status and the result of the promotion.
//!
//! Not here: which rules belong to a mirror (`tidelog_state::mirrors`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_broker::Context;
use tidelog_messages::access::{
    Acl, Attributes, Effect, Operation, Operations, Principal, Resource, ResourceKind, RuleKey,
};
use tidelog_messages::kafka::bindings::{self, ALLOW, LITERAL, PREFIXED, WILDCARD};
use tidelog_messages::kafka::{AclCreation, DescribeAclsResource};
use tidelog_messages::protocol::{ErrorReply, MIRROR_PROBLEMS_MAX, MirrorSpec, matches_pattern};
use tidelog_state::access::{AccessChange, Acls};
use tidelog_state::cluster::events::{listed, quoted};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::groups::is_coordinator_name;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::MirrorChange;
use tidelog_state::outcome::Outcome;
use tidelog_wire::codes::{Code, Coded as _};
use tidelog_wire::ids::{ClusterId, GroupId};

use super::Round;
use super::problem::{Problem, Problems};
use crate::protection::LocalGroups;
use crate::service::named;
use crate::source::{SourceError, printable};
use crate::{Mirrors, lifecycle};

/// The rules for the ACLs of a source.
#[derive(Debug, Default)]
pub(crate) struct AclTranslation {
    pub(crate) rules: Acls,
    /// The ACLs that are left out or widened.
    pub(crate) inexact: Vec<Problem>,
    /// Their principals as the source names them, each with the code of its first problem.
    pub(crate) inexact_for: BTreeMap<String, Option<Code>>,
}

impl AclTranslation {
    fn note(&mut self, acl: &AclCreation, problem: Problem) {
        self.inexact_for.entry(acl.principal.clone()).or_insert_with(|| problem.code());
        self.inexact.push(problem);
    }
}

/// The names that the rules of a mirror may cover.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    pub(crate) spec: MirrorSpec,
    /// The channels that the mirror follows.
    pub(crate) followed: BTreeSet<String>,
    pub(crate) promoted: BTreeSet<String>,
    /// All other channels of this cluster.
    pub(crate) others: BTreeSet<String>,
    /// The consumer groups and share groups of this cluster that are not local.
    pub(crate) groups: BTreeSet<String>,
    pub(crate) local_groups: BTreeSet<String>,
    /// The rules that the mirror has copied.
    pub(crate) copied: Acls,
    /// The rules of this cluster. They lack the copied ones that an operator has withdrawn.
    pub(crate) in_effect: Arc<Acls>,
    /// Whether the source knows prefixes of users, roles, and ranges of addresses.
    pub(crate) is_tidelog: bool,
}

impl Scope {
    pub(crate) fn of(catalogue: &Catalogue, name: &str, spec: &MirrorSpec, cluster_id: &str) -> Self {
        let copied = catalogue.mirror(name).map(|mirror| Acls::clone(&mirror.rules)).unwrap_or_default();
        let in_effect = Arc::clone(catalogue.acls());
        let is_tidelog = is_tidelog(cluster_id);
        let mut scope = Self { spec: spec.clone(), copied, in_effect, is_tidelog, ..Self::default() };
        for channel in catalogue.channels_of_clients().filter(|channel| channel.is_live()) {
            let names = match catalogue.link(channel.generation).filter(|link| link.mirror == name) {
                Some(link) if link.promotion.is_some() => &mut scope.promoted,
                Some(_) => &mut scope.followed,
                None => &mut scope.others,
            };
            names.insert(channel.name.clone());
        }

        let shared = catalogue.share_groups().iter().map(|(name, _)| name);
        let claimed = catalogue.claimed_names().filter(|name| !is_coordinator_name(name));
        scope.groups.extend(claimed.chain(shared).map(str::to_owned));
        scope
    }

    /// Takes the local groups out of the mirror's. Until then, a rule for groups may cover too much.
    pub(crate) async fn find_local_groups(
        &mut self,
        mirrors: &Mirrors,
        known: &mut LocalGroups,
    ) -> Result<(), ErrorReply> {
        let matches = |name: &str| self.spec.has_group(name);
        self.local_groups = Box::pin(known.find(mirrors, &matches, &self.others)).await?;
        self.groups.retain(|name| !self.local_groups.contains(name));
        Ok(())
    }

    /// The part of `resource` that belongs to the mirror. Where no prefix expresses that, it lists the existing names.
    fn narrow(&self, resource: Resource) -> Vec<Resource> {
        let (patterns, own, others) = match resource.kind {
            ResourceKind::Channel => (&self.spec.topics, &self.followed, &self.others),
            ResourceKind::ConsumerGroup => (&self.spec.groups, &self.groups, &self.local_groups),
            ResourceKind::Transaction | ResourceKind::Cluster => return vec![resource],
        };
        let kind = resource.kind;
        let mut names = BTreeSet::new();

        for pattern in patterns {
            let is_prefix = !pattern.strip_suffix('*').unwrap_or(pattern).contains('*');
            let both = match is_prefix {
                true => common(&resource.name, pattern),
                false => Some(resource.name.as_str())
                    .filter(|name| !name.ends_with('*') && matches_pattern(pattern, name)),
            };
            match both.filter(|both| covered(others, both).next().is_none()) {
                Some(both) => names.extend([both]),
                None => names.extend(
                    covered(own, &resource.name)
                        .filter(|name| !name.ends_with('*') && matches_pattern(pattern, name)),
                ),
            }
        }
        names.into_iter().map(|name| Resource { kind, name: name.to_owned() }).collect()
    }

    /// Whether it covers promoted channels, and none that the mirror follows.
    fn is_promoted(&self, resource: &Resource) -> bool {
        resource.kind == ResourceKind::Channel
            && covered(&self.promoted, &resource.name).next().is_some()
            && covered(&self.followed, &resource.name).next().is_none()
    }

    /// The copied rules that no longer follow the source. A prefix ends when it covers another channel, and leaves a rule
    /// for each of its promoted ones.
    fn of_promoted(&self) -> Acls {
        let mut rules = Acls::new();
        for (key, copied) in &self.copied {
            let kind = key.resource.kind;
            let name = &key.resource.name;
            if self.is_promoted(&key.resource) {
                rules.entry(key.clone()).or_default().extend(copied);
            } else if kind == ResourceKind::Channel
                && covered(&self.others, name).next().is_some()
                && let Some(left) = self.in_effect.get(key).filter(|left| !left.is_disjoint(copied))
            {
                for name in covered(&self.promoted, name) {
                    let resource = Resource { kind, name: name.to_owned() };
                    rules.entry(RuleKey { resource, ..key.clone() }).or_default().extend(left & copied);
                }
            }
        }
        rules
    }

    pub(crate) fn translate(&self, acls: &[DescribeAclsResource]) -> AclTranslation {
        let (allowances, denials): (Vec<_>, Vec<_>) =
            bindings_in(acls).partition(|acl| acl.permission_type == ALLOW);
        let mut all = AclTranslation { rules: self.of_promoted(), ..AclTranslation::default() };
        for acl in &allowances {
            let Ok(resource) = bindings::resource(acl) else {
                all.note(acl, left_out(acl, "no rule can name its resource"));
                continue;
            };
            let local: Vec<_> = match resource.kind {
                ResourceKind::ConsumerGroup => covered(&self.local_groups, &resource.name).collect(),
                ResourceKind::Channel | ResourceKind::Transaction | ResourceKind::Cluster => Vec::new(),
            };

            if !local.is_empty() {
                let groups = listed(local.into_iter().map(quoted));
                all.note(acl, Problem::LocalGroups { acl: describe(acl), groups });
            }

            for resource in self.narrow(resource).into_iter().filter(|part| !self.is_promoted(part)) {
                match self.allowance(acl, resource) {
                    Ok(rule) => self.add(&mut all.rules, rule),
                    Err(reason) => {
                        all.note(acl, left_out(acl, reason));
                        break;
                    }
                }
            }
        }

        let allowed = all
            .rules
            .keys()
            .filter(|key| key.effect == Effect::Allow)
            .map(|key| key.resource.clone())
            .collect();

        for acl in &denials {
            if let Err(reason) = self.deny(acl, &allowed, &mut all) {
                all.note(acl, left_out(acl, reason));
            }
        }
        all
    }

    /// Adds a rule. Its operations reach promoted channels only if the mirror has copied them before. What an operator
    /// has withdrawn counts only for the very same rule, which the mirror does not grant again.
    fn add(&self, rules: &mut Acls, rule: Acl) {
        let key = rule.key();
        let Acl { resource, mut operations, .. } = rule;
        let mut insert = |name: &str, operations: Operations| {
            if !operations.is_empty() {
                let resource = Resource { kind: resource.kind, name: name.to_owned() };
                rules.entry(RuleKey { resource, ..key.clone() }).or_default().extend(operations);
            }
        };

        if resource.kind == ResourceKind::Channel && covered(&self.promoted, &resource.name).next().is_some()
        {
            let earlier = self.copied.iter().filter(|(old, _)| {
                (&old.principal, old.effect, old.from) == (&key.principal, key.effect, key.from)
                    && old.resource.covers(resource.kind, &resource.name)
            });
            let earlier = earlier.flat_map(|(old, copied)| {
                let counted = if *old == key { Some(copied) } else { self.in_effect.get(old) };
                counted.map(|counted| counted & copied).unwrap_or_default()
            });
            let earlier: Operations = earlier.collect();
            covered(&self.followed, &resource.name).for_each(|name| insert(name, &operations - &earlier));
            operations = &operations & &earlier;
        }
        insert(&resource.name, operations);
    }

    fn allowance(&self, acl: &AclCreation, resource: Resource) -> Result<Acl, &'static str> {
        // Kafka compares the text with Java's form of the address.
        if !self.is_tidelog && (acl.host.contains('/') || acl.host.contains("::")) {
            return Err("its host is a network or a short form, for which Kafka 4.3 allows nothing");
        }
        rule(acl, Effect::Allow, self.principal(&acl.principal)?, resource)
    }

    /// Adds rules that deny at least what `acl` denies of the mirror's names and of the `allowed` resources.
    fn deny(
        &self,
        acl: &AclCreation,
        allowed: &BTreeSet<Resource>,
        all: &mut AclTranslation,
    ) -> Result<(), &'static str> {
        let whole = denied_resource(acl).ok_or("nothing here can have the name of its resource")?;
        let mut parts: BTreeSet<Resource> = self.narrow(whole.clone()).into_iter().collect();
        for allowed in allowed.iter().filter(|allowed| allowed.kind == whole.kind) {
            let Some(name) = common(&whole.name, &allowed.name) else { continue };
            let part = Resource { kind: whole.kind, name: name.to_owned() };
            if !parts.contains(&part) && !parts.iter().any(|known| includes(&known.name, name)) {
                parts.insert(part);
            }
        }

        if parts.is_empty() || self.is_promoted(&whole) {
            return Ok(());
        }

        let exact = self.principal(&acl.principal);
        let principal = exact.clone().or_else(|reason| widened_principal(&acl.principal).ok_or(reason))?;
        let denial = rule(acl, Effect::Deny, principal, whole)?;
        if exact.is_err() || bindings::resource(acl).is_err() {
            all.note(acl, Problem::Widened { acl: describe(acl), rule: quoted(&denial.to_string()) });
        }

        parts.into_iter().for_each(|resource| self.add(&mut all.rules, Acl { resource, ..denial.clone() }));
        Ok(())
    }

    fn principal(&self, text: &str) -> Result<Principal, &'static str> {
        let principal = match text.split_once(':') {
            Some(("Client", name)) => Some(Principal::Client(name.to_owned())),
            Some(("Role", name)) => self.is_tidelog.then(|| Principal::Role(name.to_owned())),
            Some(("User", name)) if self.is_tidelog && name.ends_with('*') => {
                Some(Principal::User(name.to_owned()))
            }
            Some((_, name)) if !self.is_tidelog && common_name(name).is_some() => {
                return Err(
                    "its user is a distinguished name, and tidelog knows only the common name of a certificate",
                );
            }
            Some(_) | None => bindings::principal(text).ok(),
        };
        principal.filter(Principal::is_valid_in_rule).ok_or("no user of tidelog can have this name")
    }
}

/// The id of a tidelog has 32 hexadecimal digits. That of a Kafka has 22 characters.
pub(crate) fn is_tidelog(cluster_id: &str) -> bool {
    cluster_id.parse::<ClusterId>().is_ok()
}

fn rule(
    acl: &AclCreation,
    effect: Effect,
    principal: Principal,
    resource: Resource,
) -> Result<Acl, &'static str> {
    if resource.kind == ResourceKind::Cluster {
        return Err("it is about the cluster");
    }

    let operations = bindings::operations(acl.operation).ok_or("tidelog has no such operation")?;
    Ok(Acl { principal, resource, operations, effect, from: bindings::range(&acl.host)? })
}

/// A resource that covers that of a denial. `None` if it can cover nothing here.
fn denied_resource(acl: &AclCreation) -> Option<Resource> {
    let (name, resource_pattern_type) = match (acl.resource_pattern_type, acl.resource_name.as_str()) {
        // Only the names of topics never have a `*`.
        (LITERAL, name)
            if name != WILDCARD && name.ends_with('*') && acl.resource_type != bindings::TOPIC =>
        {
            (name, PREFIXED)
        }
        (known @ (LITERAL | PREFIXED), name) => (name, known),
        _ => (WILDCARD, LITERAL),
    };
    bindings::resource(&AclCreation { resource_name: name.to_owned(), resource_pattern_type, ..acl.clone() })
        .ok()
}

/// The users who may be meant by a principal that no rule can name. `None` if no such user can log in here.
fn widened_principal(text: &str) -> Option<Principal> {
    let name = match text.strip_prefix("User:").filter(|name| !name.contains(['\\', '"'])) {
        // Here, the holder of a certificate has its common name.
        Some(name) => common_name(name).filter(|name| Principal::is_name(name))?,
        None => WILDCARD,
    };
    Some(Principal::User(name.to_owned()))
}

fn left_out(acl: &AclCreation, reason: &str) -> Problem {
    Problem::Rule { acl: describe(acl), reason: reason.to_owned() }
}

fn common_name(name: &str) -> Option<&str> {
    name.split([',', '+']).find_map(|part| part.trim().strip_prefix("CN="))
}

fn includes(wide: &str, narrow: &str) -> bool {
    match wide.strip_suffix('*') {
        Some(prefix) => narrow.strip_suffix('*').unwrap_or(narrow).starts_with(prefix),
        None => wide == narrow,
    }
}

/// What both names of rules cover. That is one of them, or nothing.
pub(crate) fn common<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    if includes(one, other) { Some(other) } else { includes(other, one).then_some(one) }
}

/// Those of `names` that the name of a rule covers.
pub(crate) fn covered<'a>(names: &'a BTreeSet<String>, rule: &'a str) -> impl Iterator<Item = &'a str> {
    let prefix = rule.strip_suffix('*');
    let later = names.range(prefix.unwrap_or(rule).to_owned()..).map(String::as_str);
    later.take_while(move |name| prefix.map_or(*name == rule, |prefix| name.starts_with(prefix)))
}

fn bindings_in(acls: &[DescribeAclsResource]) -> impl Iterator<Item = AclCreation> {
    acls.iter().flat_map(|resource| {
        resource.acls.iter().map(move |acl| AclCreation {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            resource_pattern_type: resource.pattern_type,
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        })
    })
}

fn describe(acl: &AclCreation) -> String {
    let operations = bindings::operations(acl.operation)
        .map_or_else(|| format!("operation {}", acl.operation), |all| Operation::list_text(&all));
    let resource = bindings::resource(acl).map_or_else(|_| acl.resource_name.clone(), |one| one.to_string());
    let deny = if acl.permission_type == ALLOW { "" } else { "deny " };
    quoted(&format!("{deny}{} {operations} {resource}", acl.principal))
}

/// A warning for each `copied` denial that is still among the `rules`, and stops a client which those let write.
pub(crate) fn fences<'a>(copied: &'a Acls, rules: &'a Acls) -> impl Iterator<Item = Problem> + 'a {
    let about_writing = move |effect| {
        rules
            .iter()
            .filter(move |(key, listed)| key.effect == effect && listed.contains(&Operation::Write))
            .map(|(key, _)| key)
    };
    let stops = |denial: &RuleKey, writer: &RuleKey| {
        // Any user may have any role.
        let may_be_same = denial.holds_for(&writer.principal, &Attributes::default())
            || writer.principal.covers(&denial.principal)
            || [denial, writer].iter().any(|key| matches!(key.principal, Principal::Role(_)));
        may_be_same
            && denial.resource.kind == writer.resource.kind
            && common(&denial.resource.name, &writer.resource.name).is_some()
    };
    about_writing(Effect::Deny)
        .filter(move |denial| {
            copied.contains_key(*denial) && denial.resource.kind != ResourceKind::ConsumerGroup
        })
        .filter(move |denial| {
            let everywhere = RuleKey { from: None, ..(*denial).clone() };
            about_writing(Effect::Allow).any(|writer| stops(&everywhere, writer))
        })
        .map(move |key @ RuleKey { principal, resource, from, .. }| {
            // Producers also need `describe`. Other operations of a rule for single ones may be a ban.
            let is_all = copied.get(key).is_some_and(|listed| listed.len() == Operation::ALL.len());
            let operations = if is_all { "all" } else { "write" };
            let word = |text: String| format!("'{}'", printable(&text).replace('\'', r"'\''"));
            let from = from.map(|range| format!(" --from {range}")).unwrap_or_default();
            Problem::Fence {
                rule: format!(
                    "{} {operations} {} --deny{from}",
                    word(principal.to_string()),
                    word(resource.to_string())
                ),
            }
        })
        .take(MIRROR_PROBLEMS_MAX)
}

/// The [`fences`] of the mirror `name`.
pub(crate) fn fences_of(catalogue: &Catalogue, name: &str) -> Vec<Problem> {
    catalogue.mirror(name).into_iter().flat_map(|mirror| fences(&mirror.rules, catalogue.acls())).collect()
}

/// Hands the allowances that both clusters have over to the mirror `name`, which has adopted channels. They are from before the
/// clients have moved to the source, so they must end when the source withdraws them.
pub(crate) async fn adopt(mirrors: &Mirrors, caller: &Context, name: &str) -> Result<(), ErrorReply> {
    let catalogue = mirrors.current_catalogue().await?;
    let mirror = named(&catalogue, name)?;
    let acls = match mirrors.client(name, Some(&mirror.cluster_id)).acls().await {
        Ok(None) | Err(SourceError::Unsupported { .. }) => return Ok(()),
        acls => acls?.unwrap_or_default(),
    };
    let mut scope = Scope::of(&catalogue, name, &mirror.spec, &mirror.cluster_id);
    scope.find_local_groups(mirrors, &mut LocalGroups::default()).await?;

    let wanted = scope.translate(&acls).rules;
    // A rule for transactional ids may also serve other tenants, and cannot be narrowed.
    let allowances = wanted
        .iter()
        .filter(|(key, _)| key.effect == Effect::Allow && key.resource.kind != ResourceKind::Transaction);
    let rules = allowances.filter_map(|(key, listed)| Some(key.with(listed & scope.in_effect.get(key)?)));
    let rules = rules.filter(|rule| !rule.operations.is_empty()).collect();
    let change = MirrorChange::Remember { released: Vec::new(), rules };
    lifecycle::change(mirrors, caller, name, mirror.id, change).await.map(drop)
}

pub(super) async fn sync(round: &Round<'_>, local_groups: &mut LocalGroups, problems: &mut Problems) {
    if !round.mirror.spec.acls {
        return;
    }

    let acls = match round.client.acls().await {
        Ok(Some(acls)) => acls,
        Ok(None) | Err(SourceError::Unsupported { .. }) => return,
        Err(error) => return problems.fail(error),
    };
    let catalogue = round.mirrors.catalogue();
    let mut scope = Scope::of(&catalogue, round.name, &round.mirror.spec, &round.mirror.cluster_id);
    let knows_groups = !acls.iter().any(|resource| resource.resource_type == bindings::GROUP)
        || problems.check(scope.find_local_groups(round.mirrors, local_groups).await).is_some();
    let AclTranslation { rules, inexact, .. } = scope.translate(&acls);
    let mut steps = catalogue.rules_to_copy(round.name, &rules);

    steps.retain(|rule| knows_groups || rule.resource.kind != ResourceKind::ConsumerGroup);
    let handle = &round.mirrors.handle;
    let broker = &round.mirrors.broker;
    for rule in steps {
        let what = format!("the rule {}", quoted(&rule.to_string()));
        let change = AccessChange::Copy { mirror: round.name.to_owned(), rule };
        // It is never forwarded, so a deposed leader cannot grant what the next one has withdrawn.
        let command = Command::Meta(MetaCommand::ChangeAccess(change).caused_by(handle.cause(None)));
        match handle.submit(GroupId::META, command, broker.limits().request).await {
            Ok(Outcome::Refused(refusal)) => return problems.fail(Problem::not_stored(what, refusal)),
            Ok(_) => {}
            Err(error) => return problems.fail(Problem::not_stored(what, error)),
        }
    }

    fences_of(&round.mirrors.catalogue(), round.name)
        .into_iter()
        .chain(inexact)
        .for_each(|problem| problems.warn(problem));
}
