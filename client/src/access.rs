//! Users and the rules for access: list and change them.
//!
//! Needs the permissions `describe` and `alter` for the cluster. Other nodes apply a change within
//! moments.

use tidelog_wire::access::{Acl, UserKeys};
use tidelog_wire::ids::ClusterId;
use tidelog_wire::protocol::{AccessRequest, Answer, Request};

use crate::admin::ask;
use crate::client::{Client, Target};
use crate::error::ClientError;

impl Client {
    /// Returns the names of all users, in order.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn users(&self) -> Result<Vec<String>, ClientError> {
        ask!(self, Target::Any, Request::Access(AccessRequest::Users), Answer::Users(users) => users)
    }

    /// Returns the cluster for which the keys of a new password must be derived. After a restore of
    /// users, it is not the one that answers.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn salt_cluster(&self) -> Result<ClusterId, ClientError> {
        let request = Request::Access(AccessRequest::SaltCluster);
        ask!(self, Target::Any, request, Answer::SaltCluster(cluster) => cluster)
    }

    /// Adds a user with the keys from a backup. Succeeds if the user has these keys already.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the user has other keys, or if the salts of the existing users belong to
    /// another cluster; [`ClientError::Timeout`].
    pub async fn add_user(&self, name: &str, keys: UserKeys) -> Result<(), ClientError> {
        self.change_access(AccessRequest::AddUser { name: name.to_owned(), keys: Box::new(keys) }).await
    }

    /// Adds a user, or changes the password of an existing one. `tidelog_tls::scram::user_keys`
    /// computes the keys of a password for [`Client::salt_cluster`]. The password never leaves the caller.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for a name that is not allowed; [`ClientError::Timeout`].
    pub async fn set_user(&self, name: &str, keys: UserKeys) -> Result<(), ClientError> {
        self.change_access(AccessRequest::SetUser { name: name.to_owned(), keys: Box::new(keys) }).await
    }

    /// Removes a user, and the rules for this user alone. Succeeds if there is no such user.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn remove_user(&self, name: &str) -> Result<(), ClientError> {
        self.change_access(AccessRequest::RemoveUser { name: name.to_owned() }).await
    }

    /// Returns all rules, ordered by principal and resource.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn acls(&self) -> Result<Vec<Acl>, ClientError> {
        ask!(self, Target::Any, Request::Access(AccessRequest::Acls), Answer::Acls(acls) => acls)
    }

    /// Allows a principal more operations on a resource.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn allow(&self, acl: Acl) -> Result<(), ClientError> {
        self.change_access(AccessRequest::Allow(acl)).await
    }

    /// Takes operations away from a rule. Succeeds if there is no such rule.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn withdraw(&self, acl: Acl) -> Result<(), ClientError> {
        self.change_access(AccessRequest::Withdraw(acl)).await
    }

    /// A repeated change has no further effect, so the client may repeat it.
    async fn change_access(&self, request: AccessRequest) -> Result<(), ClientError> {
        self.done(Target::Any, Request::Access(request)).await
    }
}
