//! A client may have thousands of access rules, and one request may need a check for each of thousands of
//! partitions. So a check must not go through all rules. This module arranges the rules of one client in
//! sets:
//!
//! - One set has the whole names.
//! - Another set has the prefixes, from rules such as `orders-*`. It leaves out each prefix that begins with
//!   another prefix of the set. So only one prefix can cover a name: the greatest prefix that does not sort
//!   after the name. Proof: every text that sorts between a prefix and a name with that prefix begins with
//!   the prefix too.
//! - Denials have their own sets. An allowance is left out if a denial covers all of it. Otherwise the
//!   allowance would still pass the checks that ask for a permission on at least one channel, such as the check
//!   for a producer id.
//!
//! Not here: who is a principal, and what an operation needs ([`super::permissions`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidelog_messages::access::{Attributes, Effect, Operation, Principal, ResourceKind, Roles};
use tidelog_state::access::Acls;

/// Who calls a broker.
#[derive(Debug)]
pub(crate) enum Caller {
    /// The node itself, or an administrator.
    Unlimited,
    /// A front-end before it knows its client. It sees states and lists, but reads no record and changes nothing.
    Observer,
    /// A client that needs permissions.
    Limited { principal: Principal, own: Mutex<OwnRules> },
}

impl Caller {
    pub(crate) fn new(principal: Principal, attributes: Attributes, is_admin: bool) -> Self {
        if is_admin {
            Self::Unlimited
        } else {
            Self::Limited { principal, own: Mutex::new(OwnRules { attributes, ..OwnRules::default() }) }
        }
    }
}

/// The rules for one client.
#[derive(Debug, Default)]
pub(crate) struct OwnRules {
    pub(super) attributes: Attributes,
    /// The part of `attributes` that selects the same rules. Empty unless one of them names a role or a range.
    pub(super) decisive: Attributes,
    /// The rules from which they were selected. As long as this reference exists, a change of the
    /// rules creates a new value at another address.
    selected_from: Weak<Acls>,
    /// Where each operation is allowed.
    allowed: BTreeMap<(ResourceKind, Operation), Names>,
    /// Where it is denied.
    denied: BTreeMap<(ResourceKind, Operation), Names>,
}

/// Names of resources in rules.
#[derive(Debug, Default)]
struct Names {
    whole: BTreeSet<Arc<str>>,
    prefixes: BTreeSet<Arc<str>>,
}

impl OwnRules {
    /// Selects the rules of `all` that hold for `principal`.
    pub(crate) fn of(principal: &Principal, attributes: Attributes, all: &Arc<Acls>) -> Self {
        let mut own = Self { attributes, ..Self::default() };
        own.follow(all, principal);
        own
    }

    pub(super) fn set_roles(&mut self, roles: Roles) {
        self.attributes.roles = roles;
        self.selected_from = Weak::new();
    }

    /// Selects the rules again if `all` has changed.
    pub(super) fn follow(&mut self, all: &Arc<Acls>, principal: &Principal) {
        if self.selected_from.as_ptr() == Arc::as_ptr(all) {
            return;
        }

        *self = Self {
            attributes: std::mem::take(&mut self.attributes),
            selected_from: Arc::downgrade(all),
            ..Self::default()
        };

        let Self { attributes, decisive, allowed, denied, .. } = self;
        for (key, listed) in all.iter().filter(|(key, _)| key.holds_for(principal, attributes)) {
            decisive.roles.extend(key.role_in(&attributes.roles).cloned());
            decisive.address = decisive.address.or(key.from.and(attributes.address));
            let prefix = key.resource.name.strip_suffix('*');
            let name: Arc<str> = prefix.unwrap_or(&key.resource.name).into();
            let table = if key.effect == Effect::Allow { &mut *allowed } else { &mut *denied };

            for operation in Operation::ALL.into_iter().filter(|one| key.effect.reaches(listed, *one)) {
                let names = table.entry((key.resource.kind, operation)).or_default();
                let set = if prefix.is_some() { &mut names.prefixes } else { &mut names.whole };
                set.insert(Arc::clone(&name));
            }
        }

        allowed.values_mut().chain(denied.values_mut()).for_each(Names::drop_covered);
        allowed.retain(|place, names| {
            if let Some(denied) = denied.get(place) {
                names.whole.retain(|name| !denied.cover(name));
                names.prefixes.retain(|prefix| !denied.have_prefix_of(prefix));
            }
            !names.whole.is_empty() || !names.prefixes.is_empty()
        });
    }

    /// Whether the rules allow the operation on this resource, or without a `name`, on any of this kind.
    pub(crate) fn allow(&self, operation: Operation, kind: ResourceKind, name: Option<&str>) -> bool {
        let names = self.allowed.get(&(kind, operation));
        names.is_some_and(|names| {
            name.is_none_or(|name| names.cover(name) && !self.deny(operation, kind, name))
        })
    }

    /// Whether a rule allows the operation with the whole name of this resource.
    pub(super) fn allow_by_name(&self, operation: Operation, kind: ResourceKind, name: &str) -> bool {
        self.allowed.get(&(kind, operation)).is_some_and(|names| names.whole.contains(name))
    }

    /// Whether a rule denies the operation on this resource.
    pub(super) fn deny(&self, operation: Operation, kind: ResourceKind, name: &str) -> bool {
        self.denied.get(&(kind, operation)).is_some_and(|names| names.cover(name))
    }
}

impl Names {
    /// Removes the prefixes that begin with another prefix.
    fn drop_covered(&mut self) {
        let mut kept: Option<Arc<str>> = None;
        // In ascending order, the covered ones follow the one that covers them.
        self.prefixes.retain(|prefix| {
            let is_covered = kept.as_ref().is_some_and(|kept| prefix.starts_with(&**kept));
            if !is_covered {
                kept = Some(Arc::clone(prefix));
            }
            !is_covered
        });
    }

    fn cover(&self, name: &str) -> bool {
        self.whole.contains(name) || self.have_prefix_of(name)
    }

    fn have_prefix_of(&self, name: &str) -> bool {
        let up_to_name = (Bound::Unbounded, Bound::Included(name));
        let nearest = self.prefixes.range::<str, _>(up_to_name).next_back();
        nearest.is_some_and(|prefix| name.starts_with(&**prefix))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use tidelog_messages::access::{Resource, RuleKey};

    use super::*;

    /// The rules of a user who may read the `allowed` channels, and not the `denied` ones.
    fn rules(allowed: &[String], denied: &[String]) -> OwnRules {
        let mut all = Acls::new();
        for (effect, names) in [(Effect::Allow, allowed), (Effect::Deny, denied)] {
            for name in names {
                let resource = Resource { kind: ResourceKind::Channel, name: name.clone() };
                let key =
                    RuleKey { principal: Principal::User("*".to_owned()), resource, effect, from: None };
                all.insert(key, [Operation::Read].into());
            }
        }
        OwnRules::of(&Principal::User("alice".to_owned()), Attributes::default(), &Arc::new(all))
    }

    proptest! {
        /// The definition of a rule is [`Resource::covers`], which looks at one rule at a time.
        #[test]
        fn the_sets_cover_what_the_rules_cover(
            names in proptest::collection::vec("[ab]{1,4}[*]?|[*]", 0..12),
            denied in proptest::collection::vec("[ab]{1,4}[*]?", 0..6),
            name in "[ab]{1,6}",
        ) {
            let own = rules(&names, &denied);
            let kind = ResourceKind::Channel;
            let cover = |all: &[String], name: &str| all.iter().any(|rule| Resource { kind, name: rule.clone() }.covers(kind, name));
            prop_assert_eq!(own.allow(Operation::Read, kind, Some(&name)), cover(&names, &name) && !cover(&denied, &name));
            prop_assert_eq!(own.allow(Operation::Describe, kind, Some(&name)), cover(&names, &name));
            let has_any = names.iter().any(|rule| !cover(&denied, &rule.replace('*', "c")));
            prop_assert_eq!(own.allow(Operation::Read, kind, None), has_any);
            prop_assert_eq!(own.allow(Operation::Describe, kind, None), !names.is_empty());
            prop_assert!(!own.allow(Operation::Write, kind, Some(&name)));
        }
    }

    /// Story: a check went through all rules of the client. One request about thousands of partitions kept
    /// a thread of the network busy for seconds.
    #[test]
    fn checks_stay_fast_with_thousands_of_rules() {
        let names: Vec<String> = (0..10_000).map(|number| format!("orders-{number:04}-*")).collect();
        let own = rules(&names, &[]);
        let started = tokio::time::Instant::now();
        for name in names.iter().cycle().take(200_000) {
            assert!(own.allow(Operation::Read, ResourceKind::Channel, Some(name)));
        }
        // Comparisons with all rules would take a minute.
        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    }
}
