//! The permissions that a mirror has copied. It withdraws no others.
//!
//! | event | result |
//! |---|---|
//! | a mirror copies a permission that the cluster lacks | the mirror owns it |
//! | a second mirror copies it | both own it, and it ends once neither has it |
//! | an operator grants it, before or afterwards | no mirror owns it |
//! | an operator withdraws it | the mirror still lists it, and so does not grant it again |
//!
//! Not here: which rules the ACLs of a source become (`tidelog-mirror`).

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_wire::access::{Acl, Operations, Principal, Resource};
use tidelog_wire::protocol::MirrorState;

use super::change::MirrorRefusal;
use crate::access::{ACLS_MAX, AccessChange, Acls};
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Refusal;

type Key = (Principal, Resource);

impl Catalogue {
    /// The rules for [`AccessChange::Copy`] with which the mirror `name` gets the `wanted` ones. Those that shrink come first.
    #[must_use]
    pub fn rules_to_copy(&self, name: &str, wanted: &Acls) -> Vec<Acl> {
        let Some(mirror) = self.mirror(name) else { return Vec::new() };
        let (mut shrinking, mut growing) = (Vec::new(), Vec::new());
        for key in wanted.keys().chain(mirror.rules.keys()).collect::<BTreeSet<_>>() {
            let (before, operations) = (of(&mirror.rules, key), of(wanted, key));
            if &operations - &self.granted_by_operators(key) != before {
                let list = if before.is_subset(&operations) { &mut growing } else { &mut shrinking };
                list.push(Acl { principal: key.0.clone(), resource: key.1.clone(), operations });
            }
        }
        shrinking.append(&mut growing);
        shrinking
    }

    pub(crate) fn copy_rule(&mut self, name: &str, rule: Acl) -> Result<(), Refusal> {
        let mirror = self.mirror(name).filter(|mirror| mirror.state != MirrorState::Promoted);
        let rules = &mirror.ok_or_else(|| MirrorRefusal::Stale { name: name.to_owned() })?.rules;
        let key = (rule.principal.clone(), rule.resource.clone());
        if rules.len() >= items(ACLS_MAX) && !rules.contains_key(&key) {
            return Err(Refusal::TooMuchAccess { what: "rules".to_owned(), max: ACLS_MAX });
        }
        let (before, after) = (of(rules, &key), &rule.operations - &self.granted_by_operators(&key));
        if !after.is_subset(&before) {
            self.allow(Acl { operations: &after - &before, ..rule.clone() })?;
        }
        self.set_copied(name, &key, after);
        let operations = &before - &self.copied(&key);
        self.change_access(AccessChange::Withdraw(Acl { operations, ..rule })).map(drop)
    }

    /// An operator has granted `rule`, so no mirror may withdraw it.
    pub(crate) fn take_over_rule(&mut self, rule: Acl) {
        let (key, mirrors) = ((rule.principal, rule.resource), self.mirrors.by_name.clone());
        for (name, mirror) in &mirrors {
            if let Some(copied) = mirror.rules.get(&key) {
                self.set_copied(name, &key, copied - &rule.operations);
            }
        }
    }

    fn copied(&self, key: &Key) -> Operations {
        self.mirrors().flat_map(|(_, mirror)| of(&mirror.rules, key)).collect()
    }

    fn granted_by_operators(&self, key: &Key) -> Operations {
        &of(&self.acls, key) - &self.copied(key)
    }

    fn set_copied(&mut self, name: &str, key: &Key, operations: Operations) {
        let Some(mirror) = self.mirrors.by_name.get_mut(name) else { return };
        let rules = Arc::make_mut(&mut mirror.rules);
        rules.remove(key);
        rules.extend((!operations.is_empty()).then(|| (key.clone(), operations)));
    }
}

fn of(rules: &Acls, key: &Key) -> Operations {
    rules.get(key).cloned().unwrap_or_default()
}
