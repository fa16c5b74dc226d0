//! The coordinator must know what each member of a classic consumer group wants, and whether the member is
//! still alive. This module has that state for one member, and its replicated form.

use std::time::Duration;

use bytes::Bytes;
use tidelog_state::groups::OpaqueBytes;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};

use super::messages::{JoinRequest, Ticket};
use super::stored::{ANY, millis, text, text_of};

/// Memory for a member without its texts and subscriptions.
pub(super) const MEMBER_BYTES: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) instance_id: Option<String>,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) session_timeout: Duration,
    pub(super) rebalance_timeout: Duration,
    /// The assignors that the member supports, best first, each with its subscription.
    pub(super) protocols: Vec<(String, Bytes)>,
    pub(super) assignment: Bytes,
    /// The member waits for the answer to this join.
    pub(super) joining: Option<Ticket>,
    /// The member waits for its assignment.
    pub(super) syncing: Option<Ticket>,
    /// The member has joined the epoch, and has not asked for its assignment yet.
    pub(super) owes_sync: bool,
    /// The member is removed at this time, unless the coordinator hears from it before.
    pub(super) session_end: Duration,
}

impl Member {
    pub(super) fn new(now: Duration, join: JoinRequest) -> Self {
        Self {
            session_end: now.saturating_add(join.session_timeout),
            instance_id: join.sender.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            session_timeout: join.session_timeout,
            rebalance_timeout: join.rebalance_timeout,
            protocols: join.protocols,
            ..Self::default()
        }
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put(&self.instance_id.as_deref().map(text))
            .put(&text(&self.client_id))
            .put(&text(&self.client_host));
        out.put(&millis(self.session_timeout)).put(&millis(self.rebalance_timeout));
        out.each(self.protocols.iter(), ANY, |out, (name, subscription)| {
            out.put(&text(name)).put(&OpaqueBytes(subscription.clone()));
        });
        out.put(&OpaqueBytes(self.assignment.clone()));
    }

    /// The member that [`Member::encode`] has written. Its session begins `now`.
    pub(super) fn decode(now: Duration, from: &mut FieldReader<'_>) -> Result<Self, MalformedField> {
        let protocol =
            |(name, subscription): (OpaqueBytes, OpaqueBytes)| Ok((text_of(name)?, subscription.0));
        let mut member = Self {
            instance_id: from.get::<Option<OpaqueBytes>>("instance_id")?.map(text_of).transpose()?,
            client_id: text_of(from.get("client_id")?)?,
            client_host: text_of(from.get("client_host")?)?,
            session_timeout: Duration::from_millis(from.get("session_timeout")?),
            rebalance_timeout: Duration::from_millis(from.get("rebalance_timeout")?),
            protocols: from.list("protocols", ANY)?.into_iter().map(protocol).collect::<Result<_, _>>()?,
            assignment: from.get::<OpaqueBytes>("assignment")?.0,
            ..Self::default()
        };
        member.hear(now);
        Ok(member)
    }

    /// Takes over what may differ in a later join.
    pub(super) fn update(&mut self, now: Duration, join: JoinRequest) {
        self.client_id = join.client_id;
        self.client_host = join.client_host;
        self.session_timeout = join.session_timeout;
        self.rebalance_timeout = join.rebalance_timeout;
        self.protocols = join.protocols;
        self.hear(now);
    }

    pub(super) fn hear(&mut self, now: Duration) {
        self.session_end = now.saturating_add(self.session_timeout);
    }

    /// When the member is removed if it stays silent. While it waits for an answer, it sends no
    /// heartbeats.
    pub(super) fn expires(&self) -> Option<Duration> {
        let waits = self.joining.is_some() || self.syncing.is_some();
        (!waits).then_some(self.session_end)
    }

    pub(super) fn supports(&self, protocol: &str) -> bool {
        self.subscription(protocol).is_some()
    }

    /// The subscription that the member sent for an assignor.
    pub(super) fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, subscription)| subscription)
    }

    /// About as many bytes as the client makes this node hold.
    pub(super) fn bytes(&self) -> usize {
        let names = [&self.client_id, &self.client_host].map(String::len);
        let names = names.into_iter().chain(self.instance_id.as_ref().map(String::len));
        let protocols =
            self.protocols.iter().flat_map(|(name, subscription)| [name.len(), subscription.len()]);
        let parts = names.chain(protocols).chain([self.assignment.len()]);
        parts.fold(MEMBER_BYTES, usize::saturating_add)
    }
}
