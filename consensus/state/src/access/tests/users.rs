//! Users and permissions.

use std::collections::BTreeSet;

use tidelog_messages::access::{
    Acl, Effect, KeysChange, KeysChanges, Operation, Operations, PasswordKeys, Principal, Resource, UserKeys,
};
use tidelog_messages::protocol::ArchivedAccess;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId};

use crate::access::catalogue::{ACLS_MAX, USERS_MAX};
use crate::access::command::AccessChange;
use crate::command::MetaCommand;
use crate::machine::catalogue::Catalogue;
use crate::machine::catalogue::tests::catalogue;
use crate::outcome::{Outcome, Refusal};

fn keys(salt: &[u8]) -> UserKeys {
    let keys = |bytes| PasswordKeys {
        salt: salt.to_vec(),
        iterations: 8192,
        stored_key: vec![1; bytes],
        server_key: vec![2; bytes],
    };
    UserKeys { sha256: Some(keys(32)), sha512: Some(keys(64)) }
}

pub(crate) fn set_user(name: &str) -> MetaCommand {
    MetaCommand::ChangeAccess(AccessChange::SetUser { name: name.to_owned(), keys: keys(b"eight or more") })
}

fn remove_user(name: &str) -> MetaCommand {
    MetaCommand::ChangeAccess(AccessChange::RemoveUser { name: name.to_owned() })
}

fn acl(principal: &str, operations: &str, resource: &str) -> Acl {
    Acl::allow(
        principal.parse().unwrap(),
        resource.parse().unwrap(),
        Operation::parse_list(operations).unwrap(),
    )
}

pub(crate) fn allow(principal: &str, operations: &str, resource: &str) -> MetaCommand {
    MetaCommand::ChangeAccess(AccessChange::Allow(acl(principal, operations, resource)))
}

pub(crate) fn withdraw(principal: &str, operations: &str, resource: &str) -> MetaCommand {
    MetaCommand::ChangeAccess(AccessChange::Withdraw(acl(principal, operations, resource)))
}

/// All rules as texts.
fn rules(catalogue: &Catalogue) -> Vec<String> {
    catalogue.rules().map(|rule| rule.to_string()).collect()
}

#[test]
fn rules_for_the_same_principal_and_resource_are_one() {
    let mut catalogue = catalogue();
    for _ in 0..2 {
        catalogue.apply(allow("user:alice", "read", "channel:orders"));
        catalogue.apply(allow("user:alice", "write,create", "channel:orders"));
        catalogue.apply(allow("user:alice", "read", "group:billing"));
    }

    assert_eq!(
        rules(&catalogue),
        ["user:alice read,write,create channel:orders", "user:alice read group:billing"]
    );
    for _ in 0..2 {
        catalogue.apply(withdraw("user:alice", "write,delete", "channel:orders"));
        catalogue.apply(withdraw("user:alice", "all", "group:billing"));
        catalogue.apply(withdraw("user:bob", "all", "channel:orders"));
    }
    assert_eq!(rules(&catalogue), ["user:alice read,create channel:orders"]);
}

/// A later user of the same name is another person, and must not inherit anything. A new password
/// keeps the permissions.
#[test]
fn a_removed_user_leaves_no_permissions() {
    let mut catalogue = catalogue();
    catalogue.apply(set_user("alice"));
    catalogue.apply(allow("user:alice", "read", "channel:orders"));
    catalogue.apply(allow("client:alice", "read", "channel:orders"));
    catalogue.apply(allow("user:*", "describe", "channel:*"));

    let others = ["client:alice read channel:orders", "user:* describe channel:*"];
    let keys = keys(b"another salt");
    let change = AccessChange::SetUser { name: "alice".to_owned(), keys: keys.clone() };
    catalogue.apply(MetaCommand::ChangeAccess(change));
    assert_eq!((catalogue.user("alice"), rules(&catalogue).len()), (Some(&keys), 3));
    for _ in 0..2 {
        assert_eq!(catalogue.apply(remove_user("alice")), Outcome::Noted);
        assert_eq!((catalogue.users().count(), rules(&catalogue)), (0, others.map(str::to_owned).to_vec()));
    }
}

/// Kafka's tools move a user to another mechanism in two requests, and may remove the old one first.
#[test]
fn keys_change_for_each_hash_function_and_the_rules_stay() {
    let mut catalogue = catalogue();
    catalogue.apply(allow("user:alice", "read", "channel:orders"));
    let UserKeys { sha256, sha512 } = keys(&[7; 32]);
    let set = |keys: &Option<PasswordKeys>| KeysChange::Set(keys.clone().unwrap());
    let mut change = |sha256, sha512| {
        let name = "alice".to_owned();
        let changes = KeysChanges { sha256, sha512 };
        let outcome = catalogue.apply(MetaCommand::ChangeAccess(AccessChange::ChangeKeys { name, changes }));
        assert_eq!((rules(&catalogue).len(), catalogue.salt_cluster()), (1, None));
        (outcome == Outcome::Noted, catalogue.user("alice").cloned())
    };

    let only_one = UserKeys { sha256: sha256.clone(), sha512: None };
    assert_eq!(change(set(&sha256), KeysChange::Keep), (true, Some(only_one.clone())));
    assert_eq!(change(KeysChange::Remove, set(&sha256)), (false, Some(only_one)), "keys of a wrong size");
    assert_eq!(change(KeysChange::Keep, set(&sha512)), (true, Some(keys(&[7; 32]))));
    for _ in 0..2 {
        assert_eq!(change(KeysChange::Remove, KeysChange::Remove), (true, None));
    }
}

/// Nodes check users and rules before. The catalogue does not rely on it.
#[test]
fn what_cannot_be_stored_changes_nothing() {
    let mut catalogue = catalogue();
    let before = catalogue.clone();
    let user =
        |name: &str, keys| MetaCommand::ChangeAccess(AccessChange::SetUser { name: name.to_owned(), keys });
    let short = UserKeys { sha512: keys(b"eight or more").sha256, ..keys(b"eight or more") };
    let rule = |acl| MetaCommand::ChangeAccess(AccessChange::Allow(acl));
    let good = || acl("user:alice", "read", "channel:orders");

    for command in [
        user("*", keys(b"eight or more")),
        user("", keys(b"eight or more")),
        user("alice", short),
        user("alice", UserKeys::default()),
        user("alice", keys(b"short")),
        rule(Acl { operations: Operations::new(), ..good() }),
        rule(Acl { principal: Principal::User("a,b".to_owned()), ..good() }),
        rule(Acl { resource: Resource { name: String::new(), ..good().resource }, ..good() }),
        rule(Acl { resource: Resource { name: "x".to_owned(), ..Resource::CLUSTER }, ..good() }),
    ] {
        let outcome = catalogue.apply(command.clone());
        assert!(matches!(outcome, Outcome::Refused(Refusal::InvalidAccess { .. })), "{command:?}");
    }
    assert_eq!(catalogue, before);
}

#[test]
fn users_and_rules_are_limited() {
    let mut catalogue = catalogue();
    for number in 0..USERS_MAX {
        assert_eq!(catalogue.apply(set_user(&format!("user-{number}"))), Outcome::Noted);
    }

    for number in 0..ACLS_MAX {
        let channel = format!("channel:{number}");
        assert_eq!(catalogue.apply(allow("user:alice", "read", &channel)), Outcome::Noted);
    }

    let before = catalogue.clone();
    let refused = |what: &str, max| Outcome::Refused(Refusal::TooMuchAccess { what: what.to_owned(), max });
    assert_eq!(catalogue.apply(set_user("one-more")), refused("users", USERS_MAX));
    assert_eq!(catalogue.apply(allow("user:alice", "read", "cluster")), refused("rules", ACLS_MAX));
    assert_eq!(catalogue, before);
    assert_eq!(catalogue.apply(set_user("user-7")), Outcome::Noted, "a new password");
    assert_eq!(catalogue.apply(allow("user:alice", "write", "channel:7")), Outcome::Noted);
    assert_eq!(Catalogue::decode(&catalogue.encode()), Ok(catalogue));
}

/// The recovery of a cluster from one node continues with the users and rules of its checkpoint.
#[test]
fn a_recovered_cluster_keeps_users_and_rules() {
    let mut catalogue = catalogue();
    catalogue.apply(set_user("alice"));
    catalogue.apply(allow("user:alice", "read", "channel:orders"));
    let expected = (catalogue.users.clone(), catalogue.acls.clone());
    catalogue.remove_lost_nodes(&[NodeId(1), NodeId(2)].into());
    catalogue.recover_on(NodeId(0), Incarnation(1), None, &[(GroupId::META, BTreeSet::new())].into());
    let catalogue = Catalogue::decode(&catalogue.encode()).unwrap();
    assert_eq!((catalogue.users, catalogue.acls), expected);
}

#[test]
fn revocations_survive_a_checkpoint_and_a_full_list_drops_none() {
    use tidelog_wire::certificates::{REVOCATIONS_MAX, Revocation};
    use tidelog_wire::ids::{CertificateId, TimestampMs};

    let revoke = |id: u32, note: &str| {
        let revocation = Revocation { time: TimestampMs(5), note: note.to_owned() };
        MetaCommand::ChangeAccess(AccessChange::Revoke { id: CertificateId(id.into()), revocation })
    };
    let mut catalogue = catalogue();
    assert!(matches!(catalogue.apply(revoke(0, "two\nlines")), Outcome::Refused(_)));
    for id in 0..REVOCATIONS_MAX {
        assert_eq!(catalogue.apply(revoke(id, "first")), Outcome::Noted);
    }

    let full = catalogue.clone();
    assert_eq!(catalogue.apply(revoke(0, "repeated")), Outcome::Noted);
    let refused = catalogue.apply(revoke(REVOCATIONS_MAX, "one more"));
    assert!(matches!(refused, Outcome::Refused(Refusal::TooMuchAccess { .. })), "{refused:?}");
    assert!(catalogue == full && Catalogue::decode(&catalogue.encode()).unwrap() == full);

    catalogue.apply(MetaCommand::ChangeAccess(AccessChange::Reinstate { id: CertificateId(0) }));
    assert_eq!(catalogue.apply(revoke(REVOCATIONS_MAX, "one more")), Outcome::Noted);
    assert!(!catalogue.revoked().contains_key(&CertificateId(0)));
}

#[test]
fn a_denial_needs_the_new_version_and_outlasts_its_user_also_in_a_restore() {
    let mut catalogue = catalogue();
    let plain = acl("user:alice", "read", "channel:orders");
    let denial = Acl { effect: Effect::Deny, ..plain.clone() };
    let ranged = Acl { from: "10.0.0.0/8".parse().ok(), ..plain.clone() };
    let all = [plain, ranged, denial.clone(), acl("role:alice", "read", "cluster")];
    assert_eq!(all.clone().map(|rule| AccessChange::Allow(rule).since()), [1, 2, 2, 2]);

    let restore = |rule: &Acl| AccessChange::Restore(ArchivedAccess::Rule(rule.clone()));
    for rule in &all {
        catalogue.change_access(restore(rule)).unwrap();
    }

    assert_eq!(catalogue.rules().collect::<Vec<_>>(), all);
    catalogue.apply(remove_user("alice"));
    catalogue.change_access(restore(&Acl { operations: [Operation::Write].into(), ..denial })).unwrap();
    assert_eq!(rules(&catalogue), ["user:alice read,write channel:orders --deny", "role:alice read cluster"]);
}
