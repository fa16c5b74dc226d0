//! Copies ACLs, and never allows more than the source does.
//!
//! 1. An allowance is narrowed to the mirror's topics and groups. So `*` opens no other channel of this cluster.
//! 2. Rules have no hosts, so an allowance for one host is left out.
//! 3. Rules cannot deny. So an allowance loses each operation that a denial overlaps, from whichever host. Reading implies
//!    describing, so a denial of the second takes the first away too.
//! 4. Rules shrink before others grow.
//!
//! Operators may close a promoted topic at the source. That must not lock out the clients that have moved. So a rule
//! stays as it is once all its channels are promoted, and a denial for promoted topics takes nothing away.
//!
//! Before a promotion, a denial may be a ban or a fence against producers. Only an operator knows, so it takes the permission
//! away, and prevents a promotion that would leave its user without any way to write.
//!
//! Not here: which rules belong to a mirror (`tidelog_state::mirrors`).

use std::collections::BTreeSet;

use tidelog_state::access::{AccessChange, Acls};
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_wire::access::{Operation, Operations, Principal, Resource, ResourceKind};
use tidelog_wire::ids::{ClusterId, GroupId};
use tidelog_wire::kafka::bindings::{self, ALLOW, LITERAL, PREFIXED, WILDCARD};
use tidelog_wire::kafka::{AclCreation, DescribeAclsResource};
use tidelog_wire::protocol::{MirrorSpec, matches_pattern};

use super::Round;
use super::problem::{Problem, Problems};
use crate::source::SourceError;

/// The rules for the ACLs of a source.
#[derive(Debug, Default)]
pub(crate) struct Translated {
    pub(crate) rules: Acls,
    pub(crate) left_out: Vec<Problem>,
    /// The rules from which a denial has taken `write`.
    denied_writers: BTreeSet<(Principal, Resource)>,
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
    pub(crate) groups: BTreeSet<String>,
    /// The rules that the mirror has copied.
    pub(crate) copied: Acls,
    /// Whether `User:NAME*` stands for all users with this prefix.
    pub(crate) has_user_prefixes: bool,
}

impl Scope {
    pub(crate) fn of(catalogue: &Catalogue, name: &str, spec: &MirrorSpec, cluster_id: &str) -> Self {
        let copied = catalogue.mirror(name).map(|mirror| Acls::clone(&mirror.rules)).unwrap_or_default();
        let mut scope =
            Self { spec: spec.clone(), copied, has_user_prefixes: is_tidelog(cluster_id), ..Self::default() };
        for channel in catalogue.channels().filter(|channel| channel.is_live()) {
            let names = match catalogue.link(channel.generation).filter(|link| link.mirror == name) {
                Some(link) if link.promotion.is_some() => &mut scope.promoted,
                Some(_) => &mut scope.followed,
                None => &mut scope.others,
            };
            names.insert(channel.name.clone());
        }
        let shared = catalogue.share_groups().iter().map(|(name, _)| name);
        scope.groups.extend(catalogue.claimed_names().chain(shared).map(str::to_owned));
        scope
    }

    /// The part of `resource` that belongs to the mirror. Where no prefix expresses that, it lists the existing names.
    fn narrow(&self, resource: Resource) -> Vec<Resource> {
        let none = BTreeSet::new();
        let (patterns, own, others) = match resource.kind {
            ResourceKind::Channel => (&self.spec.topics, &self.followed, &self.others),
            ResourceKind::ConsumerGroup => (&self.spec.groups, &self.groups, &none),
            ResourceKind::Transaction | ResourceKind::Cluster => return vec![resource],
        };
        let (kind, mut names) = (resource.kind, BTreeSet::new());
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

    pub(crate) fn translate(&self, acls: &[DescribeAclsResource]) -> Translated {
        let (allowed, denied): (Vec<_>, Vec<_>) =
            bindings_in(acls).partition(|acl| acl.permission_type == ALLOW);
        let denials: Vec<Denial<'_>> = denied.iter().filter_map(Denial::of).collect();
        let mut all = Translated::default();
        for acl in &allowed {
            let mut leave_out =
                |reason: String| all.left_out.push(Problem::Rule { acl: describe(acl), reason });
            let resources = match bindings::resource(acl) {
                Ok(resource) => self.narrow(resource),
                Err(_) => {
                    leave_out("no rule can name its resource".to_owned());
                    continue;
                }
            };
            for resource in resources.into_iter().filter(|resource| !self.is_promoted(resource)) {
                let Ok((principal, mut operations)) =
                    allowance(acl, self.has_user_prefixes).map_err(|reason| leave_out(reason.to_owned()))
                else {
                    break;
                };
                let key = (principal, resource);
                for denial in denials.iter().filter(|denial| denial.overlaps(&key.0, &key.1)) {
                    let kept = self.copied.get(&key).filter(|_| self.is_promoted(&denial.resource));
                    let before = operations.clone();
                    operations
                        .retain(|one| !denial.takes(*one) || kept.is_some_and(|kept| kept.contains(one)));
                    if operations != before {
                        let taken = &before - &operations;
                        all.denied_writers.extend(taken.contains(&Operation::Write).then(|| key.clone()));
                        let taken = Operation::list_text(&taken);
                        leave_out(format!("the denial {} overlaps its part `{taken}`", describe(denial.acl)));
                    }
                }
                if !operations.is_empty() {
                    all.rules.entry(key).or_default().extend(operations);
                }
            }
        }
        let frozen = self.copied.iter().filter(|((_, resource), _)| self.is_promoted(resource));
        all.rules.extend(frozen.map(|(key, operations)| (key.clone(), operations.clone())));
        all
    }
}

/// A denial, for at least what it denies at the source.
struct Denial<'a> {
    acl: &'a AclCreation,
    /// `None` if it may be about anybody.
    user: Option<&'a str>,
    resource: Resource,
    operations: Operations,
}

impl<'a> Denial<'a> {
    /// `None` if no copied rule can allow what it denies.
    fn of(acl: &'a AclCreation) -> Option<Self> {
        let all =
            AclCreation { resource_name: WILDCARD.to_owned(), resource_pattern_type: LITERAL, ..acl.clone() };
        let name = match acl.resource_pattern_type {
            LITERAL => acl.resource_name.clone(),
            PREFIXED => format!("{}*", acl.resource_name),
            _ => WILDCARD.to_owned(),
        };
        let resource = Resource { name, ..bindings::resource(&all).ok()? };
        // Here, the holder of a certificate has its common name.
        let user = acl.principal.strip_prefix("User:").filter(|name| !name.contains(['*', '\\', '"']));
        let user = user.map(|name| common_name(name).unwrap_or(name));
        Some(Self { acl, user, resource, operations: bindings::operations(acl.operation)? })
    }

    fn overlaps(&self, principal: &Principal, resource: &Resource) -> bool {
        let name = match principal {
            Principal::Anonymous => bindings::ANONYMOUS,
            Principal::Client(name) | Principal::User(name) => name.as_str(),
        };
        self.user.is_none_or(|user| common(user, name).is_some())
            && self.resource.kind == resource.kind
            && common(&self.resource.name, &resource.name).is_some()
    }

    /// Whether a rule with this operation would allow a denied one.
    fn takes(&self, operation: Operation) -> bool {
        self.operations.iter().any(|denied| denied.is_in(&[operation].into()))
    }
}

/// The id of a tidelog has 32 hexadecimal digits. That of a Kafka has 22 characters.
pub(crate) fn is_tidelog(cluster_id: &str) -> bool {
    cluster_id.parse::<ClusterId>().is_ok()
}

fn allowance(acl: &AclCreation, has_user_prefixes: bool) -> Result<(Principal, Operations), &'static str> {
    if acl.resource_type == bindings::CLUSTER {
        return Err("it is about the cluster");
    }
    if acl.host != WILDCARD {
        return Err("it names a host, and rules hold for all hosts");
    }
    let principal = match acl.principal.split_once(':') {
        Some(("Client", name)) => {
            Some(Principal::Client(name.to_owned())).filter(Principal::is_valid_in_rule)
        }
        Some(("User", name)) if has_user_prefixes && name.ends_with('*') => {
            Some(Principal::User(name.to_owned())).filter(Principal::is_valid_in_rule)
        }
        Some((_, name)) if common_name(name).is_some() => {
            return Err(
                "its user is a distinguished name, and tidelog knows only the common name of a certificate",
            );
        }
        Some(_) | None => bindings::principal(&acl.principal).ok(),
    };
    let operations = bindings::operations(acl.operation).ok_or("tidelog has no such operation")?;
    Ok((principal.ok_or("no user of tidelog can have this name")?, operations))
}

fn common_name(name: &str) -> Option<&str> {
    name.split([',', '+']).find_map(|part| part.trim().strip_prefix("CN="))
}

/// What both names of rules cover. That is one of them, or nothing.
fn common<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    let includes = |wide: &str, narrow: &str| match wide.strip_suffix('*') {
        Some(prefix) => narrow.strip_suffix('*').unwrap_or(narrow).starts_with(prefix),
        None => wide == narrow,
    };
    if includes(one, other) { Some(other) } else { includes(other, one).then_some(one) }
}

/// Those of `names` that the name of a rule covers.
fn covered<'a>(names: &'a BTreeSet<String>, rule: &'a str) -> impl Iterator<Item = &'a str> {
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
    quoted(&format!("{} {operations} {resource}", acl.principal))
}

/// Whether `resource` covers some of `topics`, and `rules` let none of the users of `principal` write to any of those.
fn is_locked_out(
    rules: &Acls,
    topics: &BTreeSet<String>,
    principal: &Principal,
    resource: &Resource,
) -> bool {
    let has_topic = |name: &str| covered(topics, name).next().is_some();
    let lets_write = |((who, what), operations): (&(Principal, Resource), &Operations)| {
        operations.contains(&Operation::Write)
            && (who.covers(principal) || principal.covers(who))
            && what.kind == resource.kind
            && common(&what.name, &resource.name).is_some_and(has_topic)
    };
    resource.kind == ResourceKind::Channel && has_topic(&resource.name) && !rules.iter().any(lets_write)
}

pub(super) async fn sync(round: &Round<'_>, problems: &mut Problems) {
    if !round.mirror.spec.acls {
        return;
    }
    let acls = match round.client.acls().await {
        Ok(Some(acls)) => acls,
        Ok(None) | Err(SourceError::Unsupported { .. }) => return,
        Err(error) => return problems.fail(error),
    };
    let catalogue = round.mirrors.catalogue();
    let Translated { rules, left_out, denied_writers } =
        Scope::of(&catalogue, round.name, &round.mirror.spec, &round.mirror.cluster_id).translate(&acls);
    left_out.into_iter().for_each(|problem| problems.warn(problem));
    let (handle, broker) = (&round.mirrors.handle, &round.mirrors.broker);
    for rule in catalogue.rules_to_copy(round.name, &rules) {
        let what = format!("the rule for {}", quoted(&format!("{} on {}", rule.principal, rule.resource)));
        let change = AccessChange::Copy { mirror: round.name.to_owned(), rule };
        // It is never forwarded, so a deposed leader cannot grant what the next one has withdrawn.
        let command = Command::Meta(MetaCommand::ChangeAccess(change).caused_by(handle.cause(None)));
        match handle.submit(GroupId::META, command, broker.limits().request).await {
            Ok(Outcome::Refused(refusal)) => return problems.fail(Problem::not_stored(what, refusal)),
            Ok(_) => {}
            Err(error) => return problems.fail(Problem::not_stored(what, error)),
        }
    }
    let Some(topics) = round.promoted.filter(|_| !denied_writers.is_empty()) else { return };
    let Some(catalogue) = problems.check(round.mirrors.current_catalogue().await) else { return };
    for (principal, resource) in denied_writers {
        if is_locked_out(catalogue.acls(), topics, &principal, &resource) {
            problems.fail(Problem::LockedOut {
                principal: principal.to_string(),
                resource: resource.to_string(),
            });
        }
    }
}
