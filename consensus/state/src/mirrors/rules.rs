//! The permissions and denials that a mirror has copied from its *source*, the cluster whose topics it
//! copies.
//!
//! If the source withdraws a permission, the mirror must withdraw it too. But it must not withdraw a
//! permission that an operator or another mirror has granted. So each mirror lists the rules that it owns,
//! and withdraws no other rules.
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

use tidelog_messages::access::{Acl, Effect, Operations, RuleKey};
use tidelog_messages::protocol::MirrorState;

use super::change::MirrorRefusal;
use crate::access::{ACLS_MAX, AccessChange, Acls};
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Refusal;

impl Catalogue {
    /// The rules for [`AccessChange::Copy`] with which the mirror `name` gets the `wanted` ones.
    ///
    /// All steps that restrict come first, so no state in between allows more than the first or the last one. In each half, steps
    /// that free space come first.
    #[must_use]
    pub fn rules_to_copy(&self, name: &str, wanted: &Acls) -> Vec<Acl> {
        let Some(mirror) = self.mirror(name) else { return Vec::new() };
        let mut phases: [Vec<Acl>; 4] = Default::default();
        let [allow_less, deny_more, deny_less, allow_more] = &mut phases;
        for key in wanted.keys().chain(mirror.rules.keys()).collect::<BTreeSet<_>>() {
            let before = of(&mirror.rules, key);
            let after = &of(wanted, key) - &self.granted_by_operators(key);
            let (strictest, restricting, relaxing) = match key.effect {
                Effect::Allow => (&before & &after, &mut *allow_less, &mut *allow_more),
                Effect::Deny => (&before | &after, &mut *deny_more, &mut *deny_less),
            };
            relaxing.extend((strictest != after).then(|| key.with(after)));
            restricting.extend((strictest != before).then(|| key.with(strictest)));
        }
        phases.concat()
    }

    pub(crate) fn copy_rule(&mut self, name: &str, rule: Acl) -> Result<(), Refusal> {
        let mirror = self.mirror(name).filter(|mirror| mirror.state != MirrorState::Promoted);
        let rules = &mirror.ok_or_else(|| MirrorRefusal::Stale { name: name.to_owned() })?.rules;
        let key = rule.key();
        if rules.len() >= items(ACLS_MAX) && !rules.contains_key(&key) {
            return Err(Refusal::TooMuchAccess { what: "rules".to_owned(), max: ACLS_MAX });
        }

        let before = of(rules, &key);
        let after = &rule.operations - &self.granted_by_operators(&key);
        if !after.is_subset(&before) {
            self.add_rule(Acl { operations: &after - &before, ..rule.clone() })?;
        }

        self.set_copied(name, &key, after);
        let operations = &before - &self.copied(&key);
        self.change_access(AccessChange::Withdraw(Acl { operations, ..rule })).map(drop)
    }

    /// An operator has granted `rule`, so no mirror may withdraw it.
    pub(crate) fn take_over_rule(&mut self, rule: &Acl) {
        let key = rule.key();
        let mirrors = self.mirrors.by_name.clone();
        for (name, mirror) in &mirrors {
            if let Some(copied) = mirror.rules.get(&key) {
                self.set_copied(name, &key, copied - &rule.operations);
            }
        }
    }

    fn copied(&self, key: &RuleKey) -> Operations {
        self.mirrors().flat_map(|(_, mirror)| of(&mirror.rules, key)).collect()
    }

    fn granted_by_operators(&self, key: &RuleKey) -> Operations {
        &of(&self.acls, key) - &self.copied(key)
    }

    fn set_copied(&mut self, name: &str, key: &RuleKey, operations: Operations) {
        let Some(mirror) = self.mirrors.by_name.get_mut(name) else { return };
        let rules = Arc::make_mut(&mut mirror.rules);
        rules.remove(key);
        rules.extend((!operations.is_empty()).then(|| (key.clone(), operations)));
    }
}

fn of(rules: &Acls, key: &RuleKey) -> Operations {
    rules.get(key).cloned().unwrap_or_default()
}
