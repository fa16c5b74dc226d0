//! Restores users, rules, quotas and revocations from a backup, so that anybody may repeat the restore.
//!
//! An operator may remove a user after a restore, or during it. Repeating the restore must not bring that
//! user back.
//!
//! 1. From the first restored item on, each removal leaves a *tombstone*, a note that the item must stay
//!    removed. That includes the removal of an item that an interrupted restore has not reached yet.
//! 2. A restore adds only what is missing and has no tombstone. The tombstone of a user also covers the rules
//!    that allow this user something.
//!
//! One entry checks and adds an item, so a removal during a restore holds too. A tombstone is a hash: a
//! collision leaves an item out, and the restore names that item. The list of tombstones is bounded. A full
//! list records no further removal, so from then on apply refuses to restore any item in this way.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_messages::access::{Acl, Effect, Operation, Principal};
use tidelog_messages::protocol::ArchivedAccess;
use tidelog_messages::quotas::{Direction, Entity, QuotaChange, RateChange, Rates};
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::CertificateId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::command::AccessChange;
use crate::machine::catalogue::Catalogue;
use crate::outcome::Refusal;

/// Maximum number of tombstones.
const TOMBSTONES_MAX: usize = 32_768;

/// The removals since the first restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tombstones(Arc<BTreeSet<u64>>);

impl Tombstones {
    pub(super) fn add(&mut self, removed: Vec<u64>) {
        for tombstone in removed {
            if !self.is_full() {
                Arc::make_mut(&mut self.0).insert(tombstone);
            }
        }
    }

    fn is_full(&self) -> bool {
        self.0.len() >= TOMBSTONES_MAX
    }
}

impl Field for Tombstones {
    fn write(&self, out: &mut FieldWriter) {
        out.set(&self.0, TOMBSTONES_MAX);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok(Self(Arc::new(from.set(field, TOMBSTONES_MAX)?)))
    }
}

fn hash(kind: u64, value: &impl Field) -> u64 {
    xxh3_64_with_seed(&value.to_bytes(), kind)
}

fn of_user(name: &str) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), 1)
}

fn of_permission(rule: &Acl, operation: Operation) -> u64 {
    hash(2, &Acl { operations: [operation].into(), ..rule.clone() })
}

fn of_revocation(id: CertificateId) -> u64 {
    hash(3, &id)
}

fn of_rate(entity: &Entity, direction: Direction) -> u64 {
    match direction {
        Direction::Produce => hash(4, entity),
        Direction::Consume => hash(5, entity),
    }
}

impl Catalogue {
    /// Whether a restore leaves out `item`, or a part of it, because somebody has removed that.
    #[must_use]
    pub fn keeps_removed(&self, item: &ArchivedAccess) -> bool {
        self.without_removed(item.clone()).as_ref() != Some(item)
    }

    fn without_removed(&self, item: ArchivedAccess) -> Option<ArchivedAccess> {
        let is_kept =
            |hash: u64| self.tombstones.as_ref().is_none_or(|tombstones| !tombstones.0.contains(&hash));
        match &item {
            ArchivedAccess::User { name, .. } => is_kept(of_user(name)).then_some(item),
            ArchivedAccess::Revocation { id, .. } => is_kept(of_revocation(*id)).then_some(item),
            ArchivedAccess::Rule(Acl { principal: Principal::User(name), effect: Effect::Allow, .. })
                if !is_kept(of_user(name)) =>
            {
                None
            }
            ArchivedAccess::Rule(rule) => {
                let mut rest = rule.clone();
                rest.operations.retain(|operation| is_kept(of_permission(rule, *operation)));
                (!rest.operations.is_empty()).then_some(ArchivedAccess::Rule(rest))
            }
            ArchivedAccess::Quota { entity, rates } => {
                let rate = |direction| rates.of(direction).filter(|_| is_kept(of_rate(entity, direction)));
                let rates = Rates { produce: rate(Direction::Produce), consume: rate(Direction::Consume) };
                (!rates.is_empty()).then(|| ArchivedAccess::Quota { entity: entity.clone(), rates })
            }
        }
    }

    /// The change that the restore of `item` makes. It is never a restore itself.
    pub(crate) fn change_to_restore(&self, item: ArchivedAccess) -> Option<AccessChange> {
        Some(match self.without_removed(item)? {
            ArchivedAccess::User { name, .. } if self.user(&name).is_some() => return None,
            ArchivedAccess::User { name, keys } => AccessChange::SetUser { name, keys },
            ArchivedAccess::Rule(rule) => AccessChange::Allow(rule),
            ArchivedAccess::Revocation { id, revocation } => AccessChange::Revoke { id, revocation },
            ArchivedAccess::Quota { entity, rates } => {
                let Rates { produce, consume } = self.quotas.get(&entity).copied().unwrap_or_default();
                let rates = Rates { produce: produce.or(rates.produce), consume: consume.or(rates.consume) };
                AccessChange::ChangeQuota(QuotaChange::set(entity, rates))
            }
        })
    }

    pub(super) fn restore_access(&mut self, item: ArchivedAccess) -> Result<(), Refusal> {
        if self.tombstones.as_ref().is_some_and(Tombstones::is_full) {
            let problem = format!(
                "the cluster has had {TOMBSTONES_MAX} removals since its first restore, and does not know the later ones; \
                 `tidelog restore --undo-removals` restores everything"
            );
            return Err(Refusal::InvalidAccess { problem });
        }

        match self.change_to_restore(item) {
            // A rule that a mirror has copied remains that mirror's.
            Some(AccessChange::Allow(rule)) => self.add_rule(rule)?,
            Some(change) => self.change_access(change).map(drop)?,
            None => {}
        }

        self.tombstones.get_or_insert_default();
        Ok(())
    }

    /// The tombstones that `change` leaves.
    pub(super) fn tombstones_of(&self, change: &AccessChange) -> Vec<u64> {
        match change {
            _ if self.tombstones.is_none() => Vec::new(),
            AccessChange::RemoveUser { name } => vec![of_user(name)],
            AccessChange::ChangeKeys { name, changes } => {
                let keys = self.user(name).cloned().unwrap_or_default().changed(changes.clone());
                if keys.iter().next().is_none() { vec![of_user(name)] } else { Vec::new() }
            }
            AccessChange::Withdraw(rule) => {
                rule.operations.iter().map(|operation| of_permission(rule, *operation)).collect()
            }
            AccessChange::Reinstate { id } => vec![of_revocation(*id)],
            AccessChange::ChangeQuota(QuotaChange { entity, produce, consume }) => {
                let changes = [(Direction::Produce, *produce), (Direction::Consume, *consume)].into_iter();
                let removed = changes.filter(|(_, change)| *change == RateChange::Remove);
                removed.map(|(direction, _)| of_rate(entity, direction)).collect()
            }
            AccessChange::SetUser { .. }
            | AccessChange::Allow(_)
            | AccessChange::Revoke { .. }
            | AccessChange::Copy { .. }
            | AccessChange::Restore(_) => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_of_tombstones_refuses_restores_but_no_removal() {
        let mut catalogue = Catalogue::genesis(&[], &[]);
        catalogue.tombstones.get_or_insert_default().add((0..).take(TOMBSTONES_MAX).collect());
        let entity = Entity::of_texts(Some("alice"), None);
        let removal = QuotaChange::replace(entity.clone(), Rates::default());
        catalogue.change_access(AccessChange::ChangeQuota(removal)).unwrap();
        let item = ArchivedAccess::Quota { entity, rates: Rates { produce: Some(1), consume: None } };
        assert!(matches!(catalogue.restore_access(item), Err(Refusal::InvalidAccess { .. })));
        assert_eq!(catalogue.tombstones.unwrap().0.len(), TOMBSTONES_MAX);
    }
}
