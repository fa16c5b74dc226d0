//! Operators need to see and change the keys of encryption at rest. The operator gives each node a *master
//! key*, which wraps the random keys that encrypt the records of channels. The archive (the object store for
//! backups) has copies of these wrapped keys, in *key files*.
//!
//! An operator must never destroy a master key that a restore still needs. So a change of keys is complete only
//! once the archive, if there is one, has the new key files.
//!
//! The keyring of the node checks that the members have the needed master keys, and makes each change. This
//! module checks the caller's permission, and stores the key files that the archive lacks.
//!
//! | file | content |
//! |---|---|
//! | `status` | what needs which master key, and what is not encrypted yet |
//!
//! Not here: encrypting and decrypting (`crate::records`), and the order of requests (`tidelog-operations`).

mod status;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_engine::encryption::{KeyError, MasterKeys};
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{EventKind, KeyAnswer, KeyProblems, KeyRequest, typed};
use tidelog_node::keys::KeysError;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::cluster::NodeState;
use tidelog_state::keys::PASSWORDS;
use tidelog_wire::ids::Generation;
use tidelog_wire::keys::MasterKeyId;
use tidelog_wire::lengths::wide;

use crate::context::Context;
use crate::error::{BrokerError, invalid_request};
use crate::forwarding;
use crate::records;

/// How long a node waits for what the others say about their keys.
const REPORTS_MAX: Duration = Duration::from_secs(2);
/// Most logs in the problems of a node.
const LOGS_MAX: usize = 100;

/// The keys, for one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys<'a> {
    context: &'a Arc<Context>,
    shared: &'a KeysState,
}

/// The state of the keys of encryption on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct KeysState {
    forwarding: Arc<forwarding::ForwardingState>,
    records: Arc<records::RecordsState>,
    reload_error: Mutex<Option<String>>,
    /// The revision of an unfinished change, the first channel that it waits for, and since when.
    awaited: Mutex<Option<((u64, Generation), Duration)>>,
    inventory: tokio::sync::Mutex<Option<status::Inventory>>,
}

impl KeysState {
    pub(crate) fn new(
        forwarding: &Arc<forwarding::ForwardingState>,
        records: &Arc<records::RecordsState>,
    ) -> Self {
        let reload_error = Default::default();
        let awaited = Default::default();
        let inventory = Default::default();
        Self {
            forwarding: Arc::clone(forwarding),
            records: Arc::clone(records),
            reload_error,
            awaited,
            inventory,
        }
    }

    pub(crate) const fn serve<'a>(&'a self, context: &'a Arc<Context>) -> Keys<'a> {
        Keys { context, shared: self }
    }
}

impl Keys<'_> {
    pub(crate) async fn answer(self, request: KeyRequest) -> Result<KeyAnswer, BrokerError> {
        if request.has_side_effects() {
            self.context.confirmed_catalogue(Operation::Alter).await?;
            self.context.check_certificate()?;
        } else {
            self.context.check_cluster(Operation::Describe)?;
        }

        let handle = self.context.open()?;
        let within = self.context.retry_time();
        let keyring = handle.keyring();
        let cause = || self.context.cause(handle);
        Ok(match request {
            KeyRequest::Enable { master } => KeyAnswer::Done(keyring.enable(master, cause(), within).await?),
            KeyRequest::Rotate { to } => {
                keyring.rotate(to, cause(), within).await.map(|()| KeyAnswer::Done(to))?
            }
            KeyRequest::Finish { master } => self.finish(handle, master).await?,
            KeyRequest::Retire { master } => match self.retire(handle, master).await {
                Err(error @ KeysError::Unfinished { .. }) => self.working(0, awaited(&error)),
                answer => answer?,
            },
            KeyRequest::Status { with_archive } => self.status(handle, with_archive).await?,
            KeyRequest::Problems => KeyAnswer::Problems(Box::new(self.problems(handle))),
            KeyRequest::PlainStarts => KeyAnswer::PlainStarts(status::plain_starts(handle)),
        })
    }

    async fn finish(self, handle: &NodeHandle, master: MasterKeyId) -> Result<KeyAnswer, BrokerError> {
        let working = match handle.keyring().finished(REPORTS_MAX).await {
            Ok(()) => self.complete_archive(handle).await,
            Err(error) => Some(self.working(handle.catalogue().keys_pending().len(), awaited(&error))),
        };
        if handle.catalogue().master_key() != Some(master) {
            return Err(invalid_request!(
                "another command has replaced master key {master}: see `tidelog keys status`"
            ));
        }
        Ok(working.unwrap_or(KeyAnswer::Done(master)))
    }

    async fn retire(self, handle: &NodeHandle, master: MasterKeyId) -> Result<KeyAnswer, KeysError> {
        let keyring = handle.keyring();
        let within = self.context.retry_time();
        // A client that waits for a member repeats its request, and must not make the node read the archive each time.
        keyring.check_retire(master, within).await?;
        if let Some(working) = self.complete_archive(handle).await {
            return Ok(working);
        }
        keyring.retire(master, self.context.cause(handle), within).await?;
        Ok(KeyAnswer::Done(master))
    }

    /// Stores the key files that the archive lacks. `None` once it has all, or if no member has an archive.
    async fn complete_archive(self, handle: &NodeHandle) -> Option<KeyAnswer> {
        let referral = self.refer_to_archive(handle).await.unwrap_or_else(|why| Some(self.working(0, why)));
        if referral.is_some() {
            return referral;
        }

        let stored =
            self.context.effects().timeout(self.context.retry_time(), Box::pin(handle.archive_keys()));
        let reason =
            stored.await.map_or(Some("it is slow".to_owned()), |stored| Some(stored.err()?.to_string()))?;
        Some(self.working(0, format!("the archive may lack key files: {reason}")))
    }

    /// If this node has no archive, sends the client to a member that has one. Fails if only a silent member may have one.
    async fn refer_to_archive(self, handle: &NodeHandle) -> Result<Option<KeyAnswer>, String> {
        if handle.has_archive() {
            return Ok(None);
        }

        let answers = Box::pin(self.shared.forwarding.own().ask_all(typed::archive(), REPORTS_MAX)).await;
        let catalogue = handle.catalogue();
        let mut silent = None;
        for (node, _) in catalogue.members().filter(|(_, member)| member.state != NodeState::Removed) {
            let Some((_, info)) = answers.iter().find(|(other, _)| *other == node) else {
                silent = Some(node);
                continue;
            };
            if info.url.is_some() {
                let waits_for = format!("node {node} must check the archive");
                return Ok(Some(KeyAnswer::Working { node, left: 0, waits_for }));
            }
        }
        silent.map_or(Ok(None), |node| Err(format!("node {node} does not say whether it has an archive")))
    }

    fn working(self, left: usize, waits_for: String) -> KeyAnswer {
        KeyAnswer::Working { node: self.context.node(), left: wide(left), waits_for }
    }

    /// Reads only memory. The verdict asks every few seconds, which is how a node notices a stall.
    fn problems(self, handle: &NodeHandle) -> KeyProblems {
        let catalogue = handle.catalogue();
        let keyring = handle.keyring();
        let now = self.context.effects().now();
        let first = match catalogue.master_key() {
            Some(_) => catalogue.keys_pending().first().map(|first| (catalogue.key_revision(), *first)),
            None => keyring.is_encrypted().then_some((0, PASSWORDS)),
        };
        let mut failed = self.shared.records.serve(self.context).undecryptable();

        for (generation, key) in keyring.unknown_keys() {
            let logs = catalogue.channel_of(generation).into_iter().flat_map(Channel::logs);
            failed.extend(logs.map(|(log, _)| (log, KeyError::UnknownKey { key })).take(LOGS_MAX));
        }

        failed.truncate(LOGS_MAX);
        let mut awaited = self.shared.awaited.lock();
        *awaited = first.map(|first| awaited.filter(|(known, _)| *known == first).unwrap_or((first, now)));
        KeyProblems {
            missing: keyring.missing_master_keys(),
            reload_error: self.shared.reload_error.lock().clone(),
            undecryptable: failed.into_iter().map(|(log, error)| (log, error.to_string())).collect(),
            stalled_seconds: awaited.map_or(0, |(_, since)| now.saturating_sub(since).as_secs()),
        }
    }

    /// See [`Broker::reload_master_keys`](crate::Broker::reload_master_keys).
    pub(crate) fn reload(self, loaded: Result<MasterKeys, String>) -> bool {
        let Some(keyring) = self.context.handle().map(NodeHandle::keyring) else { return false };
        let before = keyring.master_keys().ids();
        let error = loaded
            .and_then(|keys| keyring.replace_master_keys(keys).map_err(|error| error.to_string()))
            .err();
        let known = std::mem::replace(&mut *self.shared.reload_error.lock(), error.clone());

        if let Some(error) = error {
            self.context.counts().master_key_refusals.inc();
            if known.as_ref() != Some(&error) {
                tracing::error!("{error}; the node keeps its master keys, but may not start again");
            }
            return false;
        }

        let now = keyring.master_keys().ids();
        if now != before || known.is_some() {
            let text = format!("node {} has loaded the master keys {now:?}", self.context.node());
            tracing::info!("{text}");
            self.context.note_event(EventKind::Member, text);
        }
        true
    }
}

/// What an unfinished change waits for.
fn awaited(error: &KeysError) -> String {
    let KeysError::Unfinished { nodes, .. } = error else { return error.to_string() };
    let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("{error} (nodes: {})", nodes.join(", "))
}
