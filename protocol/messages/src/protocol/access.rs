//! Requests about users, certificates, quotas, and the rules for access.

use bincode::{Decode, Encode};
use tidelog_wire::certificates::Revocation;
use tidelog_wire::ids::CertificateId;

use super::tokens::Token;
use crate::access::{Acl, KeysChanges, UserKeys};
use crate::enum_table::enum_table;
use crate::quotas::{Entity, QuotaChange, Rates};

/// A user, a rule, a revocation or a quota from an archive. Add new variants at the end only.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the items explain the fields")]
pub enum ArchivedAccess {
    /// A user with the keys of the password.
    User { name: String, keys: UserKeys },
    /// A rule.
    Rule(Acl),
    /// A revoked certificate.
    Revocation { id: CertificateId, revocation: Revocation },
    /// The rates of a quota.
    Quota { entity: Entity, rates: Rates },
}

tidelog_wire::encode_enum!(ArchivedAccess {
    1 = User { name, keys },
    2 = Rule(rule),
    3 = Revocation { id, revocation },
    4 = Quota { entity, rates },
});

enum_table! {
    /// A request about users and rules. Add new variants at the end only, because their order is the
    /// encoding.
    #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
    #[expect(missing_docs, reason = "the comments of the requests explain the fields")]
    pub enum AccessRequest {
        /// Lists the names of all users. Any node answers.
        Users => "Users",
        /// Adds a user, or changes the password of an existing one. The password itself never leaves the
        /// client.
        SetUser { name: String, keys: Box<UserKeys> } => "SetUser",
        /// Removes a user and the allowances for this user alone. A missing one is not an error.
        RemoveUser { name: String } => "RemoveUser",
        /// Lists all rules. Any node answers.
        Acls => "Acls",
        /// Adds operations to a rule, which may also be a denial.
        Allow(Acl) => "Allow",
        /// Takes operations away from a rule. A missing rule is not an error.
        Withdraw(Acl) => "Withdraw",
        /// Asks for which cluster the keys of a new password must be derived. After a restore of users, this
        /// is the cluster that had them first. Any node answers.
        SaltCluster => "SaltCluster",
        /// As `SetUser`, but never changes a password: fails if the user exists with other keys.
        AddUser { name: String, keys: Box<UserKeys> } => "AddUser",
        /// Revokes a certificate. With `force`, also if a group loses its majority, or the client its own access.
        Revoke { id: CertificateId, revocation: Revocation, force: bool } => "Revoke",
        /// Undoes a revocation. A missing one is not an error.
        Reinstate { id: CertificateId } => "Reinstate",
        /// Lists the revoked certificates, as the answering node knows them.
        Revocations => "Revocations",
        /// Returns the certificates that the answering node uses and sees.
        Certificates => "Certificates",
        /// Sets or removes the keys of a user for single hash functions, with any salt. A user without keys no longer
        /// exists, and the rules for the name stay.
        ChangeKeys { name: String, changes: Box<KeysChanges> } => "ChangeKeys",
        /// Lists all quotas. Any node answers.
        Quotas => "Quotas",
        /// Sets or removes rates of a quota. A dry run only checks the change.
        ChangeQuota { change: Box<QuotaChange>, dry_run: bool } => "ChangeQuota",
        /// Adds an item, unless somebody has removed it since the first request of this kind. Changes no password and no rate.
        Restore(Box<ArchivedAccess>) => "RestoreAccess",
        /// Checks a token as a login on the answering node does.
        CheckToken(Token) => "CheckToken",
        /// Asks how the names of users with tokens begin on the answering node.
        TokenPrefixes => "TokenPrefixes",
    }

    /// Name of the request in errors and logs.
    pub const fn name(&self);
}

impl AccessRequest {
    /// Whether the request changes users, rules or quotas.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        match self {
            Self::Users
            | Self::Acls
            | Self::SaltCluster
            | Self::Revocations
            | Self::Certificates
            | Self::CheckToken(_)
            | Self::TokenPrefixes
            | Self::Quotas => false,
            Self::ChangeQuota { dry_run, .. } => !*dry_run,
            Self::SetUser { .. }
            | Self::AddUser { .. }
            | Self::Revoke { .. }
            | Self::Reinstate { .. }
            | Self::ChangeKeys { .. }
            | Self::RemoveUser { .. }
            | Self::Restore(_)
            | Self::Allow(_)
            | Self::Withdraw(_) => true,
        }
    }
}

/// One message of each kind, for the tests of the protocol.
#[cfg(test)]
pub(super) mod samples {
    use super::*;
    use crate::access::{KeysChange, Operation, PasswordKeys};
    use crate::protocol::Answer;
    use tidelog_wire::ids::ClusterId;

    fn acl() -> Acl {
        Acl::allow(
            "user:alice".parse().unwrap(),
            "channel:orders-*".parse().unwrap(),
            [Operation::Read, Operation::DescribeConfigs].into(),
        )
    }

    pub(in crate::protocol) fn requests() -> [AccessRequest; 9] {
        let name = || "alice".to_owned();
        let keys = |bytes| PasswordKeys {
            salt: b"eight or more".to_vec(),
            iterations: 8192,
            stored_key: vec![1; bytes],
            server_key: vec![2; bytes],
        };

        let changes = Box::new(KeysChanges { sha256: KeysChange::Remove, sha512: KeysChange::Set(keys(64)) });
        let keys = Box::new(UserKeys { sha256: Some(keys(32)), sha512: Some(keys(64)) });
        [
            AccessRequest::Users,
            AccessRequest::SetUser { name: name(), keys: keys.clone() },
            AccessRequest::RemoveUser { name: name() },
            AccessRequest::Acls,
            AccessRequest::Allow(acl()),
            AccessRequest::Withdraw(acl()),
            AccessRequest::SaltCluster,
            AccessRequest::AddUser { name: name(), keys },
            AccessRequest::ChangeKeys { name: name(), changes },
        ]
    }

    pub(in crate::protocol) fn answers() -> [Answer; 3] {
        [
            Answer::Users(vec!["alice".to_owned()]),
            Answer::Acls(vec![acl()]),
            Answer::SaltCluster(ClusterId(5)),
        ]
    }
}
