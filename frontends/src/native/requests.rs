//! Translates requests of the native protocol into calls of the broker, and its results into
//! answers.
//!
//! The views of the broker are types of the protocol already, so most answers only wrap them.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_wire::ids::NodeId;
use tidelog_wire::protocol::{
    Answer, ChannelOptions, ChannelStart, CreatedChannel, ErrorCode, ErrorReply, FetchRequest, ProtocolError,
    Request, Retry, SettingInfo,
};

use super::connection::Peer;
use crate::budget::ResponseBudget;
use tidelog_broker::{
    Acknowledged, Balance, Broker, BrokerError, Checked, DescribedSetting, Fetched, NewSettings,
    SettingChange, SettingSource,
};

/// An answer, and the payload behind it.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) answer: Result<Answer, ErrorReply>,
    pub(super) payload: Vec<Bytes>,
}

impl Reply {
    fn error(error: ErrorReply) -> Self {
        Self { answer: Err(error), payload: Vec::new() }
    }

    /// The answer to a request that cannot be decoded.
    pub(super) fn undecodable(error: &ProtocolError) -> Self {
        let (code, message) = (ErrorCode::InvalidRequest, error.to_string());
        Self::error(ErrorReply { code, message, retry: Retry::Never })
    }

    /// The answer instead of one that is too large for a frame.
    pub(super) fn unsendable(error: &ProtocolError) -> Self {
        let (code, message) = (ErrorCode::Internal, error.to_string());
        Self::error(ErrorReply { code, message, retry: Retry::Never })
    }
}

impl From<Result<Answer, BrokerError>> for Reply {
    fn from(answer: Result<Answer, BrokerError>) -> Self {
        Self { answer: answer.map_err(|error| error.reply()), payload: Vec::new() }
    }
}

/// A reply to come, with the budget for its bytes. The caller holds the budget until the reply is
/// sent.
pub(super) type LaterReply = Pin<Box<dyn Future<Output = (Reply, Option<ResponseBudget>)> + Send>>;

/// Starts a request. A batch is verified and proposed before this function completes. Everything else
/// happens in the returned future.
pub(super) async fn begin(peer: &Arc<Peer>, request: Request, payload: Bytes) -> LaterReply {
    let broker = Arc::clone(&peer.broker);
    // The client could not check the origin, so its generations may be those of another cluster.
    if peer.origin.is_none() && request.names_generations() && broker.origin().is_some() {
        let what = "this connection, which is older than the node's membership,".to_owned();
        return Box::pin(std::future::ready((Err(BrokerError::NotReady { what }).into(), None)));
    }
    if let Request::Produce { log } = request {
        let batches = if broker.takes_batches(log) { vec![payload] } else { Vec::new() };
        let batch = broker.check_batches(batches).await.pop().unwrap_or_else(Checked::skipped);
        let acknowledged = broker.produce(log, batch);
        return Box::pin(async move { (acknowledged.await.map(produced).into(), None) });
    }
    if let Request::Copy { log, base, chain, after } = request {
        let batch = if broker.takes_batches(log) {
            broker.check_copy(payload, after.is_some()).await
        } else {
            Checked::skipped()
        };
        let acknowledged = broker.copy(log, (base, chain), (batch, after));
        return Box::pin(async move { (acknowledged.await.map(produced).into(), None) });
    }
    let peer = Arc::clone(peer);
    Box::pin(async move {
        if let Request::Fetch(request) = &request {
            return fetch(&peer, &broker, request).await;
        }
        if let Request::Echo { through } = request {
            return (echo(&broker, through, payload).await, None);
        }
        (answer(&broker, request).await.into(), None)
    })
}

fn produced(acknowledged: Acknowledged) -> Answer {
    let Acknowledged { base_offset, last_offset, chain, append_time, duplicate } = acknowledged;
    Answer::Produced { base_offset, last_offset, chain, append_time, duplicate }
}

/// Answers every request that has no payload.
async fn answer(broker: &Broker, request: Request) -> Result<Answer, BrokerError> {
    let done = |()| Answer::Done;
    match request {
        Request::Metadata { channels } => broker.metadata(channels.as_deref()).map(Answer::Metadata),
        Request::CreateChannels { channels, options: ChannelOptions { start, settings } } => {
            let replicas = channels.first().and_then(|channel| channel.replicas);
            let named = settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            let settings = match start {
                ChannelStart::Restored(_) => NewSettings::restored(named)?,
                ChannelStart::Continue | ChannelStart::At(_) => broker.new_settings(named, replicas)?,
            };
            broker.create_channels(channels, start, &settings).await.map(created)
        }
        Request::Archive => broker.archive().await.map(Answer::Archive),
        Request::Backup(step) => broker.back_up(step).await.map(Answer::Backup),
        Request::Settings { channel } => settings(broker, &channel).await.map(Answer::Settings),
        Request::ConfigureChannel { channel, partitions, set, reset } => {
            configure(broker, &channel, partitions, (set, reset)).await.map(done)
        }
        Request::DeleteChannel { name, generation } => {
            let deleted = broker.delete_channel(&name, generation).await;
            deleted.map(|generation| Answer::ChannelDeleted { generation })
        }
        Request::Trim { log, to } => {
            broker.trim(log, to).await.map(|log_start| Answer::Trimmed { log_start })
        }
        Request::InitProducer => broker.init_producer().await.map(|id| Answer::Producer { id, epoch: 0 }),
        Request::OffsetAt { log, at, any_replica } => {
            broker.offset_at(log, at, any_replica).await.map(|offset| Answer::Offset { offset })
        }
        Request::ChainAt { log, offset } => {
            broker.chain_at(log, offset).await.map(|chain| Answer::Chain { chain })
        }
        Request::Verify { log, from } => broker.verify(log, from).await.map(Answer::Verified),
        Request::SetCursor { log, name, offset } => broker.set_cursor(log, name, offset).await.map(done),
        Request::Cursors { log, name } => broker.cursors(log, name.as_deref()).await.map(Answer::Cursors),
        Request::NodeStatus { with_logs } => {
            broker.node_status(with_logs).await.map(|status| Answer::NodeStatus(Box::new(status)))
        }
        Request::Cluster => broker.members().await.map(|members| Answer::Cluster(Box::new(members))),
        Request::TransferLeader { group, to } => {
            broker.transfer_leader(group, to).await.map(|()| Answer::TransferStarted)
        }
        Request::DrainNode { node } => broker.drain_node(node).await.map(done),
        Request::KeepNode { node } => broker.keep_node(node).await.map(done),
        Request::MoveVotes { node } => broker.move_votes(node).await.map(done),
        Request::ForgetNode { node } => broker.forget_node(node).await.map(done),
        Request::Rebalance { dry_run } => {
            let balanced = broker.rebalance(dry_run).await;
            balanced.map(|Balance { replicas, leaders }| Answer::Balance { replicas, leaders })
        }
        Request::Consumers(request) => broker.consumers(request).await,
        Request::Access(request) => broker.access(request).await,
        // `begin` answers these.
        Request::Produce { .. } | Request::Copy { .. } | Request::Fetch(_) | Request::Echo { .. } => {
            Err(BrokerError::InvalidRequest { reason: format!("{} needs a payload", request.name()) })
        }
    }
}

fn created(channels: Vec<Result<CreatedChannel, BrokerError>>) -> Answer {
    let channels = channels.into_iter().map(|one| one.map_err(|error| error.reply()));
    Answer::ChannelsCreated(channels.collect())
}

/// The settings that have an effect, or that somebody has set.
async fn settings(broker: &Broker, channel: &str) -> Result<Vec<SettingInfo>, BrokerError> {
    broker.catch_up_catalogue().await;
    let info = |DescribedSetting { setting, value, source, has_effect }| {
        let (name, is_set) = (setting.name().to_owned(), source == SettingSource::Own);
        let info =
            SettingInfo { name, value, is_set, can_change: setting.can_change(), is_enforced: has_effect };
        (has_effect || source != SettingSource::Default).then_some(info)
    };
    Ok(broker.settings(channel)?.into_iter().filter_map(info).collect())
}

/// Changes the settings of a channel, and then its number of partitions.
async fn configure(
    broker: &Broker,
    channel: &str,
    partitions: Option<u32>,
    (set, reset): (Vec<(String, String)>, Vec<String>),
) -> Result<(), BrokerError> {
    let reset = reset.into_iter().map(|name| (name, SettingChange::Reset));
    let changes = reset.chain(set.into_iter().map(|(name, value)| (name, SettingChange::Set(value))));
    let changes = changes.collect::<BTreeMap<_, _>>();
    // A change of settings needs another permission than new partitions.
    if !changes.is_empty() || partitions.is_none() {
        broker.change_settings(channel, &changes, false).await?;
    }
    match partitions {
        Some(partitions) => broker.set_partitions(channel, partitions).await,
        None => Ok(()),
    }
}

/// Sends the payload back, after a round trip to another node if the request names one.
async fn echo(broker: &Broker, through: Option<NodeId>, payload: Bytes) -> Reply {
    match broker.echo(through, &payload).await {
        Ok(peer_ns) => Reply { answer: Ok(Answer::Echoed { peer_ns }), payload: vec![payload] },
        Err(error) => Reply::error(error.reply()),
    }
}

async fn fetch(peer: &Arc<Peer>, broker: &Broker, request: &FetchRequest) -> (Reply, Option<ResponseBudget>) {
    let mut budget = ResponseBudget::new(Arc::clone(&peer.budget));
    match broker.fetch(request, &mut budget).await {
        Ok(Fetched { high_watermark, log_start, next_offset, compacted_to, batches }) => {
            let answer = Answer::Fetched { high_watermark, log_start, next_offset, compacted_to };
            (Reply { answer: Ok(answer), payload: batches }, Some(budget))
        }
        Err(error) => (Reply::error(error.reply()), None),
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::access::Principal;
    use tidelog_wire::protocol::AccessRequest;

    use tidelog_wire::protocol::NewChannel;

    use super::*;
    use tidelog_broker::test_node::{LIMITS, TestNode, acl, change_access};

    /// Story: `tidelog channel configure --partitions` also needed the permission to change settings.
    #[tokio::test]
    async fn partitions_need_no_permission_for_settings() {
        let node = TestNode::start().await;
        let own = node.broker(LIMITS);
        let new =
            NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
        own.create_channel(new).await.unwrap();
        change_access(&own, AccessRequest::Allow(acl("user:alice", "alter", "channel:orders"))).await;
        let alice = own.serve_as(Principal::User("alice".to_owned()));
        let nothing = || (Vec::new(), Vec::new());
        assert_eq!(configure(&alice, "orders", Some(3), nothing()).await, Ok(()));
        let set = (vec![("retention.ms".to_owned(), "1".to_owned())], Vec::new());
        let denied = configure(&alice, "orders", Some(4), set).await;
        assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
    }
}
