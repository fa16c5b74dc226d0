//! A client, and the rules for it, arranged for fast checks.
//!
//! A client may have thousands of rules, and a single request may need a check for each of thousands of
//! partitions. So a check must not go through all rules:
//! - Whole names are in a set.
//! - Prefixes of names, from rules such as `orders-*`, are in another set, without those that begin
//!   with another one of the set. So the only one that can cover a name is the greatest one that is not
//!   above the name. Proof: everything between a prefix and the name begins with that prefix.
//!
//! Not here: who is a principal, and what an operation needs ([`super::permissions`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Weak};

use tidelog_state::access::Acls;
use tidelog_wire::access::{Operation, Principal, ResourceKind};

use crate::mutex::Mutex;

/// Who calls a broker.
#[derive(Debug)]
pub(crate) enum Caller {
    /// The node itself, or an administrator.
    Unlimited,
    /// A client that needs permissions.
    Limited { principal: Principal, own: Mutex<OwnRules> },
}

impl Caller {
    pub(crate) fn new(principal: Principal, admins: &BTreeSet<Principal>) -> Self {
        if admins.iter().any(|admin| admin.covers(&principal)) {
            Self::Unlimited
        } else {
            Self::Limited { principal, own: Mutex::default() }
        }
    }
}

/// The rules for one principal.
#[derive(Debug, Default)]
pub(crate) struct OwnRules {
    /// The rules from which they were selected. As long as this reference exists, a change of the
    /// rules creates a new value at another address.
    selected_from: Weak<Acls>,
    /// Where each operation is allowed.
    allowed: BTreeMap<(ResourceKind, Operation), Names>,
}

/// Names of resources in rules.
#[derive(Debug, Default)]
struct Names {
    whole: BTreeSet<Arc<str>>,
    prefixes: BTreeSet<Arc<str>>,
}

impl OwnRules {
    /// Selects the rules of `all` that hold for `principal`.
    pub(crate) fn of(principal: &Principal, all: &Arc<Acls>) -> Self {
        let mut own = Self::default();
        own.follow(all, principal);
        own
    }

    /// Selects the rules again if `all` has changed.
    pub(super) fn follow(&mut self, all: &Arc<Acls>, principal: &Principal) {
        if self.selected_from.as_ptr() == Arc::as_ptr(all) {
            return;
        }
        let mut allowed: BTreeMap<_, Names> = BTreeMap::new();
        for ((_, resource), granted) in all.iter().filter(|((rule, _), _)| rule.covers(principal)) {
            let prefix = resource.name.strip_suffix('*');
            let name: Arc<str> = prefix.unwrap_or(&resource.name).into();
            for operation in Operation::ALL.into_iter().filter(|operation| operation.is_in(granted)) {
                let names = allowed.entry((resource.kind, operation)).or_default();
                let set = if prefix.is_some() { &mut names.prefixes } else { &mut names.whole };
                set.insert(Arc::clone(&name));
            }
        }
        allowed.values_mut().for_each(Names::drop_covered);
        *self = Self { selected_from: Arc::downgrade(all), allowed };
    }

    /// Whether a rule allows the operation on this resource, or without a `name`, on any of this kind.
    pub(crate) fn allow(&self, operation: Operation, kind: ResourceKind, name: Option<&str>) -> bool {
        let names = self.allowed.get(&(kind, operation));
        names.is_some_and(|names| name.is_none_or(|name| names.cover(name)))
    }
}

impl Names {
    /// Removes the beginnings that begin with another one.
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
        let up_to_name = (Bound::Unbounded, Bound::Included(name));
        let nearest = self.prefixes.range::<str, _>(up_to_name).next_back();
        self.whole.contains(name) || nearest.is_some_and(|prefix| name.starts_with(&**prefix))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use tidelog_wire::access::Resource;

    use super::*;

    fn rules(names: &[String], operations: &str) -> OwnRules {
        let anyone = Principal::User("*".to_owned());
        let rule =
            |name: &String| (anyone.clone(), Resource { kind: ResourceKind::Channel, name: name.clone() });
        let granted = Operation::parse_list(operations).unwrap();
        let all = names.iter().map(|name| (rule(name), granted.clone())).collect();
        OwnRules::of(&Principal::User("alice".to_owned()), &Arc::new(all))
    }

    proptest! {
        /// The definition of a rule is [`Resource::covers`], which looks at one rule at a time.
        #[test]
        fn the_sets_cover_what_the_rules_cover(
            names in proptest::collection::vec("[ab]{1,4}[*]?|[*]", 0..12),
            name in "[ab]{1,6}",
        ) {
            let own = rules(&names, "read");
            let kind = ResourceKind::Channel;
            let expected = names.iter().any(|rule| Resource { kind, name: rule.clone() }.covers(kind, &name));
            prop_assert_eq!(own.allow(Operation::Read, kind, Some(&name)), expected, "{:?} {}", names, name);
            prop_assert_eq!(own.allow(Operation::Describe, kind, None), !names.is_empty());
            prop_assert!(!own.allow(Operation::Write, kind, Some(&name)));
        }
    }

    /// Story: a check went through all rules of the client. One request about thousands of partitions kept
    /// a thread of the network busy for seconds.
    #[test]
    fn checks_stay_fast_with_thousands_of_rules() {
        let names: Vec<String> = (0..10_000).map(|number| format!("orders-{number:04}-*")).collect();
        let own = rules(&names, "read");
        let started = tokio::time::Instant::now();
        for name in names.iter().cycle().take(200_000) {
            assert!(own.allow(Operation::Read, ResourceKind::Channel, Some(name)));
        }
        // Comparisons with all rules would take a minute.
        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    }
}
