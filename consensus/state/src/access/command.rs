//! Commands that change users, permissions, quotas and revoked certificates.

use tidelog_messages::access::{Acl, KeysChanges, ResourceKind, UserKeys};
use tidelog_messages::protocol::ArchivedAccess;
use tidelog_messages::quotas::QuotaChange;
use tidelog_wire::certificates::Revocation;
use tidelog_wire::encode_enum;
use tidelog_wire::ids::CertificateId;

use crate::versions::DENIALS_VERSION;

encode_enum! {
    /// What changes in the access to the cluster. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum AccessChange {
        /// Adds a user, or changes the password of an existing one.
        1 = SetUser { name: String, keys: UserKeys } since 1,
        /// Removes a user and the allowances for this user alone. A missing user is not an error.
        2 = RemoveUser { name: String } since 1,
        /// Adds operations to a rule, which may also be a denial.
        3 = Allow(rule: Acl) since version_of(rule),
        /// Takes operations away from a rule. A missing rule is not an error.
        4 = Withdraw(rule: Acl) since version_of(rule),
        /// Sets or removes the keys of a user for single hash functions. A user without keys no longer exists. The
        /// rules for the name stay, because Kafka's tools remove one mechanism before they set another.
        5 = ChangeKeys { name: String, changes: KeysChanges } since 1,
        /// Revokes a certificate. One that is revoked already keeps its time and note.
        6 = Revoke { id: CertificateId, revocation: Revocation } since 1,
        /// Undoes a revocation. A missing one is not an error.
        7 = Reinstate { id: CertificateId } since 1,
        /// Sets or removes rates of a quota. A quota without rates no longer exists.
        8 = ChangeQuota(change: QuotaChange) since 2,
        /// Adds what is missing of an item, unless somebody has removed that since the first restore.
        9 = Restore(item: ArchivedAccess) since 2,
        /// Sets the operations that a mirror has copied into a rule. They may be none.
        10 = Copy { mirror: String, rule: Acl } since 2,
    }
}

/// The first apply version that can decode the rule.
fn version_of(rule: &Acl) -> u16 {
    if !rule.key().is_plain() {
        return DENIALS_VERSION;
    }
    match rule.resource.kind {
        ResourceKind::Cluster | ResourceKind::Channel | ResourceKind::ConsumerGroup => 1,
        ResourceKind::Transaction => 2,
    }
}
