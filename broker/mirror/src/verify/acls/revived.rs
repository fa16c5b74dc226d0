//! Finds the permissions that users would regain by a failback.
//!
//! A failback returns the clients to the *source*, the cluster from which they had moved here, but copies no
//! permissions. So a user who has lost a permission in this cluster would have it again at the source.
//!
//! This module judges each allowance of the source on a returning channel, consumer group or share group. A
//! problem fails the check, and a remark does not.
//!
//! | state of this cluster | result |
//! |---|---|
//! | An operator has withdrawn the mirror's copy of the allowance. | A problem. |
//! | The allowance is for a channel, was never copied, and no rule here allows the same. | A problem. It is only a remark if no rule of tidelog can express the ACL, or if the ACL may be for the mirror's user, who must write to the source now. |
//! | This cluster has a denial of its own that the source lacks. | A problem. It is only a remark for the denial of a role, because nobody knows the users of a role. |

use std::collections::BTreeSet;

use tidelog_messages::access::{Effect, Operation, RuleKey};
use tidelog_messages::kafka::bindings::{CLUSTER, GROUP, TOPIC, operations};
use tidelog_messages::kafka::{AclDescription, DescribeAclsResource};
use tidelog_state::access::Acls;

use super::{Copies, Names, Scope, has, kafka_ignores_host, scopes_in, without_rule};
use crate::jobs::{Findings, JobError};
use crate::source::printable;

impl<'a> Copies<'a> {
    /// Notes each allowance in `resources` that opens more of these copies than the `rules` do. `copied` has the rules that the
    /// mirror has copied, also those that an operator has withdrawn.
    pub(crate) fn revived(
        self,
        rules: &Acls,
        copied: &Acls,
        resources: &[DescribeAclsResource],
        is_tidelog: bool,
        found: &mut Findings,
    ) {
        let of_source = scopes_in(resources, is_tidelog);
        let sides = Sides { rules, copied, of_source: &of_source, is_tidelog };
        for (allowance, acl) in of_source.iter().filter(|(scope, _)| scope.effect == Effect::Allow) {
            let names = self.covered_by(*allowance);
            let granted = operations(acl.operation).unwrap_or_default();
            let differences =
                Operation::ALL.into_iter().filter(|one| one.is_in(&granted)).flat_map(|operation| {
                    let grant = Grant { allowance: *allowance, operation, names: &names };
                    sides.missing_rule(grant).into_iter().chain(sides.own_denials(grant))
                });
            let Some(worst) = differences.min_by_key(|difference| !difference.is_certain) else { continue };
            let error = JobError::Revived {
                principal: printable(&acl.principal),
                operation: worst.operation.name(),
                name: printable(worst.name),
                here: worst.here,
            };

            match worst.is_certain {
                true => found.problems.push(error),
                false => found.remarks.push(error.to_string()),
            }
        }
    }

    fn covered_by(self, scope: Scope<'_>) -> BTreeSet<&'a str> {
        let all = match scope.kind {
            TOPIC => self.channels,
            GROUP => self.groups,
            _ => return BTreeSet::new(),
        };
        let names = all.iter().map(String::as_str);
        names.filter(|&text| scope.names.covers(Names { text, is_prefix: false })).collect()
    }
}

/// One operation that an ACL of the source allows on the returning `names`.
#[derive(Clone, Copy)]
struct Grant<'a> {
    allowance: Scope<'a>,
    operation: Operation,
    names: &'a BTreeSet<&'a str>,
}

/// Why this cluster does not have a [`Grant`] on `name`.
struct Difference<'a> {
    operation: Operation,
    name: &'a str,
    here: String,
    is_certain: bool,
}

/// The permissions of both clusters.
#[derive(Clone, Copy)]
struct Sides<'a> {
    rules: &'a Acls,
    copied: &'a Acls,
    of_source: &'a [(Scope<'a>, &'a AclDescription)],
    is_tidelog: bool,
}

impl Sides<'_> {
    fn missing_rule<'a>(self, Grant { allowance, operation, names }: Grant<'a>) -> Option<Difference<'a>> {
        let mut missing = without_rule(self.rules, allowance, operation, names.clone());
        missing.retain(|name| !self.source_denies(allowance, operation, name));
        let never_copied = without_rule(self.copied, allowance, operation, missing.clone());
        if let Some(name) = missing.difference(&never_copied).next() {
            return Some(Difference {
                operation,
                name,
                here: "has withdrawn that".to_owned(),
                is_certain: true,
            });
        }

        // The mirror narrows rules for groups on purpose.
        let name = never_copied.first().filter(|_| allowance.kind == TOPIC)?;
        let is_certain = (self.is_tidelog || allowance.is_plain()) && !self.may_be_user_of_mirror(allowance);
        Some(Difference { operation, name, here: "does not".to_owned(), is_certain })
    }

    /// A copied denial is left out, because the mirror may have widened it.
    fn own_denials<'a>(self, Grant { allowance, operation, names }: Grant<'a>) -> Vec<Difference<'a>> {
        let denies = |rules: &Acls, key: &RuleKey| {
            key.effect == Effect::Deny && rules.get(key).is_some_and(|listed| listed.contains(&operation))
        };
        let own = self.rules.keys().filter(|key| denies(self.rules, key) && !denies(self.copied, key));
        let differences = own.filter_map(|key| {
            let denial = Scope::of_rule(key);
            let is_certain = denial.class == allowance.class;
            let clients = if is_certain { common_clients(denial, allowance)? } else { denial };
            let mut covered = names.iter().filter(|name| key.resource.covers(key.resource.kind, name));
            let name = covered.find(|name| !self.source_denies(clients, operation, name))?;
            let here = printable(&format!("has a {key}"));
            let may_apply = denial.kind == allowance.kind && (is_certain || denial.class == "Role");
            may_apply.then_some(Difference { operation, name, here, is_certain })
        });
        differences.collect()
    }

    /// Whether a denial of the source stops all `clients` of a scope.
    fn source_denies(self, clients: Scope<'_>, operation: Operation, name: &str) -> bool {
        self.of_source.iter().any(|(scope, acl)| {
            scope.covers_clients(Scope { effect: Effect::Deny, ..clients })
                && scope.names.covers(Names { text: name, is_prefix: false })
                && has(acl, operation)
                && (self.is_tidelog || !kafka_ignores_host(acl))
        })
    }

    /// A login does not always tell its principal. But the mirror's user has an ACL of its own on the cluster.
    fn may_be_user_of_mirror(self, allowance: Scope<'_>) -> bool {
        let on_cluster = self.of_source.iter().filter(|(scope, _)| scope.kind == CLUSTER);
        let mut users =
            on_cluster.filter(|(scope, _)| scope.effect == Effect::Allow).map(|(scope, _)| scope.users);
        users.any(|users| !users.is_prefix && users.covers(allowance.users))
    }
}

/// `one` for those of its clients that `other` has too. `None` if there are none.
fn common_clients<'a>(one: Scope<'a>, other: Scope<'a>) -> Option<Scope<'a>> {
    let users = if one.users.covers(other.users) { other.users } else { one.users };
    let from = match (one.from, other.from) {
        (Some(wide), Some(narrow)) | (Some(narrow), Some(wide)) if wide.covers(narrow) => Some(narrow),
        (Some(_), Some(_)) => return None,
        (only, None) | (None, only) => only,
    };
    other.users.covers(users).then_some(Scope { users, from, ..one })
}
