//! Changes of users and of their permissions.

use tidelog_wire::access::{Acl, UserKeys};
use tidelog_wire::encode_enum;

encode_enum! {
    /// What changes in the access to the cluster. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum AccessChange {
        /// Adds a user, or changes the password of an existing one.
        1 = SetUser { name: String, keys: UserKeys },
        /// Removes a user and the rules for this user alone. A missing user is not an error.
        2 = RemoveUser { name: String },
        /// Allows a principal more operations on a resource.
        3 = Allow(rule: Acl),
        /// Takes operations away from a rule. A missing rule is not an error.
        4 = Withdraw(rule: Acl),
    }
}
