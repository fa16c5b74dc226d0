//! Compares ACLs. It does not translate them again, but asks two questions in Kafka's own terms:
//!
//! 1. Does the source allow everything that the mirror has granted, from each host and without a denial?
//! 2. Does this cluster allow what the source plainly allows on the mirror's channels and groups?

use tidelog_state::access::Acls;
use tidelog_state::mirrors::Mirror;
use tidelog_wire::access::{Operation, Principal, Resource, ResourceKind};
use tidelog_wire::kafka::bindings::{ALL, ALLOW, CLUSTER, GROUP, PREFIXED, TOPIC, TRANSACTIONAL_ID, number};
use tidelog_wire::kafka::{AclDescription, DescribeAclsResource};

use super::rest::Found;
use crate::jobs::{Job, JobError, Result};
use crate::source::printable;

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

    fn overlaps(self, other: Self) -> bool {
        self.covers(other) || other.covers(self)
    }
}

/// Users on resources of one type.
#[derive(Clone, Copy)]
struct Scope<'a> {
    users: Names<'a>,
    kind: i8,
    names: Names<'a>,
}

impl<'a> Scope<'a> {
    fn of_rule(principal: &'a Principal, resource: &'a Resource) -> Self {
        let users = match principal {
            Principal::Anonymous => "ANONYMOUS",
            Principal::Client(name) | Principal::User(name) => name,
        };
        let kind = match resource.kind {
            ResourceKind::Cluster => CLUSTER,
            ResourceKind::Channel => TOPIC,
            ResourceKind::ConsumerGroup => GROUP,
            ResourceKind::Transaction => TRANSACTIONAL_ID,
        };
        Self { users: Names::of_rule(users), kind, names: Names::of_rule(&resource.name) }
    }

    /// A principal of another type, such as a group of users, may stand for anybody.
    fn of_kafka(resource: &'a DescribeAclsResource, acl: &'a AclDescription, is_tidelog: bool) -> Self {
        let users = match acl.principal.split_once(':') {
            Some(("User", name)) if !is_tidelog => Names::of_kafka(name, false),
            Some(("Client" | "User", name)) => Names::of_rule(name),
            Some(_) | None => Names::of_rule("*"),
        };
        Self {
            users,
            kind: resource.resource_type,
            names: Names::of_kafka(&resource.resource_name, resource.pattern_type == PREFIXED),
        }
    }

    fn covers(self, other: Self) -> bool {
        self.kind == other.kind && self.users.covers(other.users) && self.names.covers(other.names)
    }

    fn overlaps(self, other: Self) -> bool {
        self.kind == other.kind && self.users.overlaps(other.users) && self.names.overlaps(other.names)
    }
}

fn has(acl: &AclDescription, operation: Operation) -> bool {
    [ALL, number(operation)].contains(&acl.operation)
}

pub(super) async fn compare(job: Job<'_>, found: &mut Found) -> Result<()> {
    let resources = job.run.source.client.acls().await?.unwrap_or_default();
    let (mirror, catalogue) = (job.mirror()?, job.mirrors.catalogue());
    let is_tidelog = crate::sync::rules::is_tidelog(&mirror.cluster_id);
    let all = resources.iter().flat_map(|resource| {
        resource.acls.iter().map(move |acl| (Scope::of_kafka(resource, acl, is_tidelog), acl))
    });
    let (mut allowances, denials): (Vec<_>, Vec<_>) = all.partition(|(_, acl)| acl.permission_type == ALLOW);
    allowances.retain(|(_, acl)| {
        acl.host == "*" && ["User:", "Client:"].iter().any(|kind| acl.principal.starts_with(kind))
    });
    // The operator may close promoted topics at the source.
    let is_promoted = |scope: Scope<'_>| {
        let covers = |name: &String| scope.kind == TOPIC && scope.names.covers(Names::of_rule(name));
        mirror.released.iter().any(covers)
            && !catalogue.mirrored(&job.run.name).any(|(channel, _)| covers(&channel.name))
    };
    for ((principal, resource), operations) in mirror.rules.iter() {
        let granted = Scope::of_rule(principal, resource);
        if is_promoted(granted) {
            continue;
        }
        for operation in Operation::ALL.into_iter().filter(|operation| operation.is_in(operations)) {
            let is_allowed = !operations.contains(&operation)
                || allowances.iter().any(|(scope, acl)| scope.covers(granted) && has(acl, operation));
            found.compared += 1;
            if !is_allowed
                || denials.iter().any(|(scope, acl)| {
                    scope.overlaps(granted) && has(acl, operation) && !is_promoted(*scope)
                })
            {
                let what = format!(
                    "the mirror allows {principal} to {} {resource}, and the source does not always",
                    operation.name()
                );
                found.problems.push(JobError::OtherState { what });
            }
        }
    }
    find_missing(job, &mirror, &allowances, &denials, found);
    Ok(())
}

type Binding<'a> = (Scope<'a>, &'a AclDescription);

/// Tries each allowance on one channel or group that it covers.
fn find_missing(
    job: Job<'_>,
    mirror: &Mirror,
    allowances: &[Binding<'_>],
    denials: &[Binding<'_>],
    found: &mut Found,
) {
    let catalogue = job.mirrors.catalogue();
    for &(scope, acl) in allowances {
        let channel = catalogue
            .mirrored(&job.run.name)
            .map(|(channel, _)| Names::of_rule(&channel.name))
            .find(|name| scope.kind == TOPIC && scope.names.covers(*name));
        let group = catalogue
            .claimed_names()
            .filter(|name| scope.kind == GROUP && mirror.spec.has_group(name))
            .map(Names::of_rule)
            .find(|name| !name.is_prefix && scope.names.covers(*name));
        let Some(names) = channel.or(group) else { continue };
        let grants = |rules: &Acls, operation: Operation| {
            rules.iter().any(|((principal, resource), granted)| {
                Scope::of_rule(principal, resource).covers(Scope { names, ..scope })
                    && operation.is_in(granted)
            })
        };
        let missing =
            Operation::ALL.into_iter().filter(|one| has(acl, *one) && !grants(catalogue.acls(), *one));
        found.compared += 1;
        // The mirror still lists what an operator has withdrawn.
        let Some((is_withdrawn, operation)) = missing.map(|one| (grants(&mirror.rules, one), one)).min()
        else {
            continue;
        };
        let what = printable(&format!(
            "only the source allows {} to {} `{}`",
            acl.principal,
            operation.name(),
            names.text
        ));
        // The mirror leaves out what it cannot express, and what a denial may concern.
        let is_plain =
            |users: Names<'_>| users.is_prefix || Principal::is_name(users.text) && !users.text.contains('=');
        let may_deny = |denial: &Scope<'_>| {
            scope.overlaps(if is_plain(denial.users) {
                *denial
            } else {
                Scope { users: scope.users, ..*denial }
            })
        };
        if is_withdrawn {
            found.remarks.push(format!("{what}: an operator has withdrawn that here"));
        } else if is_plain(scope.users) && !denials.iter().any(|(denial, _)| may_deny(denial)) {
            found.problems.push(JobError::Behind { what });
        } else {
            found.remarks.push(format!("{what}: `tidelog mirror plan` says why"));
        }
    }
}
