//! Requests of the native protocol as calls of the broker: one match from requests to methods.
//!
//! The native front-end receives such requests from clients. The admin API builds them itself, and [`forwarding`]
//! takes them to the node that must answer. Each method checks the permissions, so nothing here does.
//!
//! Not here: requests with batches, whose order and memory the front-end controls.

pub(crate) mod forwarding;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidelog_wire::protocol::{
    Answer, BackupStep, ChannelOptions, ChannelStart, NewChannel, Request, SettingInfo,
};

use crate::{
    Acknowledged, Balance, Broker, BrokerError, DescribedSetting, Isolation, NewSettings, SettingChange,
    SettingSource,
};

impl Broker {
    /// Answers a request without batches on this node.
    pub fn answer(&self, request: Request) -> BoxFuture<'_, Result<Answer, BrokerError>> {
        // On the heap, because some requests ask all nodes, and so call this method again.
        Box::pin(answer(self, request))
    }
}

impl From<Acknowledged> for Answer {
    fn from(Acknowledged { base_offset, last_offset, chain, append_time, duplicate }: Acknowledged) -> Self {
        Self::Produced { base_offset, last_offset, chain, append_time, duplicate }
    }
}

async fn answer(broker: &Broker, request: Request) -> Result<Answer, BrokerError> {
    let done = |()| Answer::Done;
    match request {
        Request::Metadata { channels } => broker.metadata(channels.as_deref()).map(Answer::Metadata),
        Request::CreateChannels { channels, options } => create(broker, channels, options).await,
        Request::Archive => broker.archive().await.map(Answer::Archive),
        Request::Backup(step) => broker.back_up(step).await.map(Answer::Backup),
        Request::ExpiringBackup { step, keep_ms } => expiring_backup(broker, step, keep_ms).await,
        Request::Barrier { token, group, step } => {
            broker.cut((token, group), step).await.map(|noted| Answer::Barrier { noted })
        }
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
        Request::DrainNode { node, force } => broker.drain_node(node, force).await.map(done),
        Request::AddZone { zone } => broker.add_zone(zone).await.map(done),
        Request::RemoveZone { zone } => broker.remove_zone(zone).await.map(done),
        Request::KeepNode { node } => broker.keep_node(node).await.map(done),
        Request::MoveVotes { node } => broker.move_votes(node).await.map(done),
        Request::ForgetNode { node } => broker.forget_node(node).await.map(done),
        Request::Rebalance { dry_run } => {
            let balanced = broker.rebalance(dry_run).await;
            balanced.map(|Balance { replicas, leaders }| Answer::Balance { replicas, leaders })
        }
        Request::Consumers(request) => broker.consumers(request).await,
        Request::Access(request) => broker.access(request).await,
        Request::Health(request) => broker.answer_health(request).await,
        Request::Events(request) => broker.events(request).await.map(Answer::Events),
        Request::Usage(request) => broker.usage(request).await.map(Answer::Usage),
        Request::Browse(request) => broker.browse(request).await.map(Answer::Browsed),
        Request::BrowseCommitted(request) => {
            broker.browse_with(request, Isolation::Committed).await.map(Answer::Browsed)
        }
        Request::Transactions(request) => broker.transactions().answer(request).await,
        Request::Queues(request) => broker.queues().answer(request, Bytes::new()).await,
        Request::Produce { .. }
        | Request::Copy { .. }
        | Request::Import { .. }
        | Request::Fetch(_)
        | Request::FetchCommitted(_)
        | Request::Echo { .. } => {
            Err(BrokerError::InvalidRequest { reason: format!("{} needs a payload", request.name()) })
        }
    }
}

async fn expiring_backup(broker: &Broker, step: BackupStep, keep_ms: u64) -> Result<Answer, BrokerError> {
    broker.back_up_for(step, Some(keep_ms)).await.map(Answer::Backup)
}

async fn create(
    broker: &Broker,
    channels: Vec<NewChannel>,
    ChannelOptions { start, settings }: ChannelOptions,
) -> Result<Answer, BrokerError> {
    let replicas = channels.first().and_then(|channel| channel.replicas);
    let named = settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let settings = match start {
        ChannelStart::Restored(_) => NewSettings::restored(named)?,
        ChannelStart::Continue | ChannelStart::At(_) => broker.new_settings(named, replicas)?,
    };
    let created = broker.create_channels(channels, start, &settings).await?;
    Ok(Answer::ChannelsCreated(created.into_iter().map(|one| one.map_err(|error| error.reply())).collect()))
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
    broker.configure_channel(channel, None, partitions, &changes.collect()).await
}

#[cfg(test)]
mod tests {
    use tidelog_wire::access::Principal;
    use tidelog_wire::protocol::AccessRequest;

    use super::*;
    use crate::test_node::{LIMITS, TestNode, acl, change_access};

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
