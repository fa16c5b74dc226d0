//! Decides how a start uses the data directory, before it changes anything in it.
//!
//! | flag | configuration | directory | decision |
//! |---|---|---|---|
//! | `--rejoin` | cluster | any | move the contents to quarantine, then join |
//! | `--join` | cluster | any | join |
//! | `--bootstrap` | any | any | bootstrap |
//! | none | local | any | bootstrap a cluster of one node |
//! | none | with `peers` | any | follow the founding rule: found, join, wait, or resume |
//! | none or `--resume` | any other | formatted | resume |
//! | none or `--resume` | any other | not formatted | refuse with E2210 |
//! | `--join` or `--rejoin` | no other node in `peers` | any | refuse with E2213 |
//!
//! A "local" configuration has no peers, no certificates and only loopback addresses.
//!
//! With a formatted directory, `--bootstrap` and `--join` finish an interrupted start, or simply
//! resume. Use `--join` and `--rejoin` for one start only: with `--join`, a machine that boots without
//! its volume gives that volume up.
//!
//! So a node that lost its directory cannot create a second cluster while another node in `peers` has
//! data. If an operator bootstraps it again by mistake, its peers do not accept it as a member, and it
//! rejoins them automatically.
//!
//! Not here: whether a formatted directory belongs to this node and cluster
//! (`tidelog_node::runtime`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidelog_engine::directory::NewIdentity;
use tidelog_engine::directory::identity::{Identity, IdentityError};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{Storage, read_whole};
use tidelog_messages::access::UserKeys;
use tidelog_node::runtime::{DiscardedState, FoundingPlan, Start};
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::{ClusterId, Incarnation, NodeId};

use super::error::ServerError;
use crate::config::{Configuration, StartMode};

/// Size limit of the file of `access.first_users`.
const FIRST_USERS_BYTES_MAX: u64 = 64 << 10;

/// Reads the identity of the directory, or returns `None` if it is not formatted. Changes nothing.
pub(super) fn owner(storage: &dyn Storage, data_dir: &Path) -> Result<Option<Identity>, ServerError> {
    match Identity::read(storage, data_dir) {
        Ok(opened) => Ok(Some(opened.identity)),
        Err(IdentityError::Missing { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Formats the directory of a cluster of one node, and returns the id of the new cluster.
pub(super) fn format(
    storage: &Arc<dyn Storage>,
    data_dir: &Path,
    node: NodeId,
) -> Result<ClusterId, ServerError> {
    let cluster = ClusterId(super::random()?);
    let new = NewIdentity { cluster, node, incarnation: Incarnation(super::random()?) };
    Engine::format(storage, data_dir, new)?;
    Ok(cluster)
}

/// Reads the file of `access.first_users`. Each line has a name, a space, and the encoded keys in base64.
fn first_users(path: &Path) -> Result<BTreeMap<String, UserKeys>, ServerError> {
    let unreadable =
        |source| ServerError::File { path: path.to_owned(), action: "read the first users", source };
    let bytes = read_whole(&OsStorage, path, FIRST_USERS_BYTES_MAX).map_err(unreadable)?;
    let user = |(line, text): (usize, &str)| {
        let parsed = text.split_once(' ').and_then(|(name, keys)| {
            Some((name.to_owned(), UserKeys::from_bytes(&STANDARD.decode(keys).ok()?).ok()?))
        });
        parsed.ok_or_else(|| ServerError::FirstUsers { path: path.to_owned(), line })
    };
    (1..).zip(String::from_utf8_lossy(&bytes).lines()).map(user).collect()
}

/// Applies the table above.
pub(super) fn decide(
    configuration: &Configuration,
    mode: StartMode,
    owner: Option<Identity>,
) -> Result<Start, ServerError> {
    let settings = &configuration.settings;
    if mode == StartMode::Join && owner.is_some() {
        tracing::warn!(
            "remove --join once this node is a member: a start without its volume would give that volume up"
        );
    }

    let wanted = match mode {
        StartMode::Join => Some(Start::Join),
        StartMode::Rejoin => Some(Start::Rejoin { given_up: DiscardedState::Everything }),
        StartMode::Usual | StartMode::Bootstrap | StartMode::Resume => None,
    };
    if let Some(start) = wanted {
        return if configuration.has_other_peers() { Ok(start) } else { Err(ServerError::NobodyToJoin) };
    }

    let hosts: BTreeSet<_> = settings.peers.keys().copied().chain([NodeId(settings.node)]).collect();
    if mode == StartMode::Bootstrap || mode == StartMode::Usual && configuration.is_bare() {
        return Ok(Start::Bootstrap { voters: hosts.into_iter().collect() });
    }
    if mode == StartMode::Usual && !settings.peers.is_empty() {
        // A node that has started before must not depend on a file that has no effect any more.
        let users = match settings.access_first_users.as_deref().map(first_users) {
            Some(Err(ServerError::File { .. })) if owner.is_some() => BTreeMap::new(),
            users => users.transpose()?.unwrap_or_default(),
        };
        return Ok(Start::ByRule(FoundingPlan { hosts, zones: settings.zones.clone(), users }));
    }

    match owner {
        Some(_) => Ok(Start::Resume),
        None => Err(ServerError::NotFormatted { path: settings.data_dir.clone() }),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use tidelog_wire::ids::BootEpoch;

    use super::*;
    use crate::config::{Invocation, load};

    fn configuration(flags: &[&str]) -> Configuration {
        let arguments = flags.iter().map(OsString::from);
        let loaded = load(arguments, std::iter::empty(), |_| Ok(String::new())).unwrap();
        let Invocation::Run { configuration, .. } = loaded else { panic!("a run was asked for") };
        *configuration
    }

    const IDENTITY: Identity = Identity {
        cluster: ClusterId(1),
        incarnation: Incarnation(2),
        node: NodeId(0),
        boot_epoch: BootEpoch(3),
    };

    const MEMBER: [&str; 8] = [
        "--tls-ca",
        "ca",
        "--tls-cert",
        "c",
        "--tls-key",
        "k",
        "--peers",
        "0=127.0.0.1:7401,1=127.0.0.1:7411",
    ];

    fn voters(start: &Start) -> &[NodeId] {
        match start {
            Start::Bootstrap { voters, .. } => voters,
            Start::Resume | Start::ByRule(_) | Start::Join | Start::Rejoin { .. } => {
                panic!("a bootstrap was expected")
            }
        }
    }

    #[test]
    fn every_row_of_the_table_holds() {
        let bare = configuration(&[]);
        let member = configuration(&MEMBER);
        for owner in [None, Some(IDENTITY)] {
            let bootstrapped = |configuration, mode| decide(configuration, mode, owner).unwrap();
            assert_eq!(voters(&bootstrapped(&member, StartMode::Bootstrap)), [NodeId(0), NodeId(1)]);
            assert_eq!(voters(&bootstrapped(&bare, StartMode::Bootstrap)), [NodeId(0)]);
            assert_eq!(voters(&bootstrapped(&bare, StartMode::Usual)), [NodeId(0)]);

            let plan = FoundingPlan {
                hosts: [NodeId(0), NodeId(1)].into(),
                zones: BTreeSet::new(),
                users: BTreeMap::new(),
            };
            assert_eq!(bootstrapped(&member, StartMode::Usual), Start::ByRule(plan));
            assert_eq!(bootstrapped(&member, StartMode::Join), Start::Join);

            let everything = Start::Rejoin { given_up: DiscardedState::Everything };
            assert_eq!(bootstrapped(&member, StartMode::Rejoin), everything);
            for mode in [StartMode::Join, StartMode::Rejoin] {
                let error = decide(&bare, mode, owner).unwrap_err();
                assert!(error.to_string().starts_with("E2213"), "{error}");
            }
        }

        assert_eq!(decide(&member, StartMode::Resume, Some(IDENTITY)).unwrap(), Start::Resume);
        let error = decide(&member, StartMode::Resume, None).unwrap_err();
        assert!(error.to_string().starts_with("E2210"), "{error}");
    }
}
