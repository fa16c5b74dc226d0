//! Compares the ACLs of the source with the permission rules of this cluster, for `mirror verify`.
//!
//! Translating the ACLs again would repeat any mistake of the translation. So this module asks four questions
//! in Kafka's own terms:
//!
//! 1. Does the source have each allowance and each denial that the mirror has copied?
//! 2. Does this cluster allow and deny what the source does on the mirror's channels, consumer groups and
//!    share groups? Only ACLs that a rule can express count.
//! 3. Does a copied allowance open a *local* consumer group or share group, which reads only channels outside
//!    of the mirror?
//! 4. Does a rule that the mirror has not copied allow more on the copies than the source does? `mirror plan`
//!    asks this too.
//!
//! `mirror failback` asks the reverse of the last question: does the source allow more than this cluster? See
//! `revived`.

mod revived;

use std::collections::BTreeSet;

use tidelog_messages::access::{
    AddressRange, Effect, Operation, Principal, RESOURCE_NAME_BYTES_MAX, ResourceKind, RuleKey,
};
use tidelog_messages::kafka::bindings::{
    ALL, ALLOW, CLUSTER, GROUP, PREFIXED, TOPIC, TRANSACTIONAL_ID, number, operations, range,
};
use tidelog_messages::kafka::{AclDescription, DescribeAclsResource};
use tidelog_state::access::Acls;
use tidelog_state::cluster::events::quoted;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::Mirror;

use crate::jobs::{Findings, Job, JobError, Result};
use crate::protection::LocalGroups;
use crate::source::printable;
use crate::sync::problem::Problem;

/// One name, or all with a prefix.
#[derive(Clone, Copy)]
struct Names<'a> {
    text: &'a str,
    is_prefix: bool,
}

impl<'a> Names<'a> {
    fn of_rule(name: &'a str) -> Self {
        Self { text: name.strip_suffix('*').unwrap_or(name), is_prefix: name.ends_with('*') }
    }

    fn of_kafka(text: &'a str, is_prefix: bool) -> Self {
        if text == "*" && !is_prefix { Self::of_rule(text) } else { Self { text, is_prefix } }
    }

    fn covers(self, other: Self) -> bool {
        if self.is_prefix {
            other.text.starts_with(self.text)
        } else {
            !other.is_prefix && self.text == other.text
        }
    }
}

/// An ACL without its operations.
#[derive(Clone, Copy)]
struct Scope<'a> {
    effect: Effect,
    /// The type of its principal, such as `User`.
    class: &'a str,
    users: Names<'a>,
    from: Option<AddressRange>,
    kind: i8,
    names: Names<'a>,
}

impl<'a> Scope<'a> {
    fn of_rule(RuleKey { principal, resource, effect, from }: &'a RuleKey) -> Self {
        let (class, users) = match principal {
            Principal::Anonymous => ("User", "ANONYMOUS"),
            Principal::User(name) => ("User", name.as_str()),
            Principal::Client(name) => ("Client", name.as_str()),
            Principal::Role(name) => ("Role", name.as_str()),
        };
        Self {
            effect: *effect,
            class,
            users: Names::of_rule(users),
            from: *from,
            kind: resource_type(resource.kind),
            names: Names::of_rule(&resource.name),
        }
    }

    /// `None` if it holds for nobody.
    fn of_kafka(
        resource: &'a DescribeAclsResource,
        acl: &'a AclDescription,
        is_tidelog: bool,
    ) -> Option<Self> {
        let (class, name) = acl.principal.split_once(':').unwrap_or_default();
        let effect = if acl.permission_type == ALLOW { Effect::Allow } else { Effect::Deny };
        let is_void = effect == Effect::Allow && !is_tidelog && kafka_ignores_host(acl);
        Some(Self {
            effect,
            class,
            users: if is_tidelog { Names::of_rule(name) } else { Names::of_kafka(name, false) },
            from: range(&acl.host).ok().filter(|_| !is_void)?,
            kind: resource.resource_type,
            names: Names::of_kafka(&resource.resource_name, resource.pattern_type == PREFIXED),
        })
    }

    /// Whether a rule can mean the same as this ACL of a Kafka.
    fn is_plain(self) -> bool {
        let is_user =
            self.users.is_prefix || Principal::is_name(self.users.text) && !self.users.text.contains('=');
        self.class == "User" && is_user && (self.names.is_prefix || !self.names.text.ends_with('*'))
    }

    /// Whether it has the effect of `other` for all clients of that, on resources of the same type.
    fn covers_clients(self, other: Self) -> bool {
        (self.effect, self.kind, self.class) == (other.effect, other.kind, other.class)
            && self.users.covers(other.users)
            && (self.from.is_none() || self.from == other.from)
    }

    const fn verb(self) -> &'static str {
        match self.effect {
            Effect::Allow => "allows",
            Effect::Deny => "forbids",
        }
    }
}

/// Kafka compares the host as text, so a network or a short form of an address matches no client.
fn kafka_ignores_host(acl: &AclDescription) -> bool {
    acl.host.contains('/') || acl.host.contains("::")
}

fn has(acl: &AclDescription, operation: Operation) -> bool {
    [ALL, number(operation)].contains(&acl.operation)
}

const fn resource_type(kind: ResourceKind) -> i8 {
    match kind {
        ResourceKind::Cluster => CLUSTER,
        ResourceKind::Channel => TOPIC,
        ResourceKind::ConsumerGroup => GROUP,
        ResourceKind::Transaction => TRANSACTIONAL_ID,
    }
}

fn scopes_in(resources: &[DescribeAclsResource], is_tidelog: bool) -> Vec<(Scope<'_>, &AclDescription)> {
    let mut all = Vec::new();
    for resource in resources {
        let scoped = |acl| Some((Scope::of_kafka(resource, acl, is_tidelog)?, acl));
        all.extend(resource.acls.iter().filter_map(scoped));
    }
    all
}

/// Whether the source has any ACL for this resource, whomever it names.
pub(crate) fn has_acl(resources: &[DescribeAclsResource], kind: ResourceKind, name: &str) -> bool {
    resources.iter().filter(|one| one.resource_type == resource_type(kind)).any(|one| {
        Names::of_kafka(&one.resource_name, one.pattern_type == PREFIXED)
            .covers(Names { text: name, is_prefix: false })
    })
}

/// The channels and groups here whose originals the source protects.
#[derive(Clone, Copy)]
pub(crate) struct Copies<'a> {
    pub(crate) channels: &'a BTreeSet<String>,
    pub(crate) groups: &'a BTreeSet<String>,
}

impl Copies<'_> {
    /// A problem for each of the `rules` that allows more on a copy than the ACLs of the source do. It skips the `copied` ones,
    /// which the mirror withdraws by itself, and the resources for which a Kafka has no ACL, which may be open there.
    pub(crate) fn surplus(
        self,
        rules: &Acls,
        copied: &Acls,
        resources: &[DescribeAclsResource],
        is_tidelog: bool,
    ) -> Vec<Problem> {
        let of_source = scopes_in(resources, is_tidelog);
        let mut problems = Vec::new();
        for (key, listed) in rules.iter().filter(|(key, _)| key.effect == Effect::Allow) {
            let kind = key.resource.kind;
            let all = match kind {
                ResourceKind::Channel => self.channels,
                ResourceKind::ConsumerGroup => self.groups,
                ResourceKind::Cluster | ResourceKind::Transaction => continue,
            };
            let own = Scope::of_rule(key);
            let only_here = |operation: Operation| {
                let covered = all.iter().map(String::as_str).filter(|name| key.resource.covers(kind, name));
                let mut names: BTreeSet<&str> = covered.collect();
                for (scope, acl) in of_source.iter().filter(|(scope, _)| scope.covers_clients(own)) {
                    if operations(acl.operation).is_some_and(|granted| operation.is_in(&granted)) {
                        names.retain(|&text| !scope.names.covers(Names { text, is_prefix: false }));
                    }
                }

                let allowed = without_rule(rules, Scope { effect: Effect::Deny, ..own }, operation, names);
                allowed.into_iter().find(|name| is_tidelog || has_acl(resources, kind, name))
            };

            let not_copied = copied.get(key).map_or_else(|| listed.clone(), |copied| listed - copied);
            let found: Vec<_> =
                not_copied.into_iter().filter_map(|one| Some((one, only_here(one)?))).collect();
            if let Some((_, name)) = found.first() {
                let rule = key.with(found.iter().map(|(operation, _)| *operation).collect());
                problems.push(Problem::Surplus { rule: quoted(&rule.to_string()), name: (*name).to_owned() });
            }
        }
        problems
    }
}

/// Returns the local groups, and notes each copied allowance that opens one.
async fn local_groups(
    job: Job<'_>,
    catalogue: &Catalogue,
    mirror: &Mirror,
    found: &mut Findings,
) -> Result<BTreeSet<String>> {
    let is_linked = |generation| catalogue.link(generation).is_some_and(|link| link.mirror == job.run.name);
    let others =
        catalogue.channels_of_clients().filter(|channel| channel.is_live() && !is_linked(channel.generation));
    let others = others.map(|channel| channel.name.clone()).collect();
    let matches = |name: &str| mirror.spec.has_group(name);
    let local = LocalGroups::default().find(job.mirrors, &matches, &others).await?;

    for key in
        mirror.rules.keys().filter(|key| key.effect == Effect::Allow && catalogue.acls().contains_key(*key))
    {
        if let Some(group) = local.iter().find(|name| key.resource.covers(ResourceKind::ConsumerGroup, name))
        {
            let what = printable(&format!("the copied {key} opens the local group `{group}`"));
            found.problems.push(JobError::OtherState { what });
        }
    }
    Ok(local)
}

pub(super) async fn compare(job: Job<'_>, found: &mut Findings) -> Result<()> {
    let resources = job.run.source.client.acls().await?.unwrap_or_default();
    let mirror = job.mirror()?;
    let catalogue = job.mirrors.catalogue();
    let is_tidelog = crate::sync::rules::is_tidelog(&mirror.cluster_id);
    let of_source = scopes_in(&resources, is_tidelog);
    let local = local_groups(job, &catalogue, &mirror, found).await?;

    // The operator may close promoted topics at the source.
    let is_promoted = |scope: Scope<'_>| {
        let covers = |name: &String| scope.kind == TOPIC && scope.names.covers(Names::of_rule(name));
        mirror.released.iter().any(covers)
            && !catalogue.mirrored(&job.run.name).any(|(channel, _)| covers(&channel.name))
    };

    for (key, operations) in mirror.rules.iter().filter(|(key, _)| !is_promoted(Scope::of_rule(key))) {
        let copied = Scope::of_rule(key);
        let explains = |scope: Scope<'_>| {
            let is_widened =
                [scope.effect, copied.effect] == [Effect::Deny; 2] && !is_tidelog && !scope.is_plain();
            is_widened || scope.covers_clients(copied) && scope.names.covers(copied.names)
        };
        for &operation in operations {
            found.compared += 1;
            if !of_source.iter().any(|(scope, acl)| explains(*scope) && has(acl, operation)) {
                let what = printable(&format!(
                    "the mirror has copied `{}`, and the source has no such ACL",
                    key.with([operation].into())
                ));
                found.problems.push(JobError::OtherState { what });
            }
        }
    }

    for (scope, acl) in of_source {
        let mut names = names_in(&catalogue, &job.run.name, &mirror, scope);
        names.retain(|name| scope.kind != GROUP || !local.contains(*name));
        found.compared += u64::from(!names.is_empty());

        // The mirror still lists what an operator has withdrawn.
        let missing = Operation::ALL.into_iter().filter(|one| has(acl, *one)).filter_map(|one| {
            let missing = without_rule(catalogue.acls(), scope, one, names.clone());
            let first = *missing.first()?;
            let never_copied = without_rule(&mirror.rules, scope, one, missing).pop_first();
            Some((never_copied.is_none(), one, never_copied.unwrap_or(first)))
        });

        let Some((is_withdrawn, operation, name)) = missing.min() else { continue };
        let what = printable(&format!(
            "only the source {} {} to {} `{name}`",
            scope.verb(),
            acl.principal,
            operation.name()
        ));

        if is_withdrawn {
            found.remarks.push(format!("{what}: an operator has withdrawn that here"));
        } else if !is_tidelog && !scope.is_plain() {
            found.remarks.push(format!("{what}: `tidelog mirror plan` says why"));
        } else if scope.effect == Effect::Deny {
            found.problems.push(JobError::OtherState { what });
        } else {
            found.problems.push(JobError::Behind { what });
        }
    }
    Ok(())
}

/// The mirror's channels or groups that `scope` covers. For transactional ids, the shortest one.
fn names_in<'a>(
    catalogue: &'a Catalogue,
    name: &'a str,
    mirror: &Mirror,
    scope: Scope<'a>,
) -> BTreeSet<&'a str> {
    let is_covered = |name: &&str| !name.ends_with('*') && scope.names.covers(Names::of_rule(name));
    match scope.kind {
        TOPIC => {
            catalogue.mirrored(name).map(|(channel, _)| channel.name.as_str()).filter(is_covered).collect()
        }
        GROUP => {
            catalogue.claimed_names().filter(is_covered).filter(|name| mirror.spec.has_group(name)).collect()
        }
        TRANSACTIONAL_ID if scope.names.text.len() < RESOURCE_NAME_BYTES_MAX => [scope.names.text].into(),
        _ => BTreeSet::new(),
    }
}

/// Those of `names` on which no rule has the effect of `scope` for `operation`.
fn without_rule<'a>(
    rules: &Acls,
    scope: Scope<'_>,
    operation: Operation,
    mut names: BTreeSet<&'a str>,
) -> BTreeSet<&'a str> {
    for (key, listed) in rules {
        if names.is_empty() {
            break;
        }

        let rule = Scope::of_rule(key);
        if rule.covers_clients(scope) && key.effect.reaches(listed, operation) {
            if rule.names.is_prefix {
                names.retain(|name| !name.starts_with(rule.names.text));
            } else {
                names.remove(rule.names.text);
            }
        }
    }
    names
}
