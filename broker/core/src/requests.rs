//! Requests of the native protocol arrive from three places, and all must get the same answer. So this module
//! has the one match from requests to the methods of the features.
//!
//! The native front-end receives such requests from clients. The admin API builds them itself. Other nodes
//! forward them ([`crate::forwarding`]). Each method checks the permissions, so this module checks none.
//!
//! The features of the broker are layered, and a feature cannot call a feature above it. So this module also
//! has the few calls that need two such features. For example, the removal of a node first asks the health
//! check for damaged replicas.
//!
//! Not here: the produce and fetch requests of a client's connection. The front-end calls `records` for them,
//! because it controls their order and memory.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidelog_messages::protocol::{
    Answer, ChannelOptions, ChannelStart, Cluster, ErrorReply, ForwardedRequest, KeyRequest, MetadataInfo,
    MirrorRequest, NewChannel, PendingAnswer, Request, RequestError, SettingInfo, TypedRequest,
};
use tidelog_node::runtime::BrokerService;
use tidelog_wire::ids::NodeId;

use crate::channels::preview::setting_changes;
use crate::error::{invalid_request, not_ready};
use crate::forwarding::{ANSWER_BYTES_MAX, LocalHandler, carries_records};
use crate::transactions::peers;
use crate::{
    AppendedRecords, BoxedFuture, Broker, BrokerError, ChannelAppend, Context, DescribedSetting, Features,
    NewSettings, SettingSource,
};

/// Longest wait for a quota.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(30);

impl Broker {
    /// Answers a request without batches on this node.
    pub fn answer(&self, request: Request) -> BoxFuture<'_, Result<Answer, BrokerError>> {
        // On the heap, because some requests ask all nodes, and so call this method again.
        Box::pin(answer(self, request))
    }

    /// Answers a request on the node that must do so: the leader or the coordinator. A `payload` has
    /// at most 2 MiB. Repeats the request for 3 s while no node can take it.
    ///
    /// Records count for the client's quota on this node, because a wait on the leader would block other forwarded requests.
    pub async fn call(&self, request: Request, payload: Bytes) -> Result<Answer, ErrorReply> {
        let bytes = payload.len();
        self.access()
            .within_quota(request, bytes, QUOTA_WAIT_MAX, |request| {
                Box::pin(self.forwarder().route(request, payload))
            })
            .await
    }

    /// As [`Broker::call`], and returns the content of the answer.
    pub async fn ask<T>(&self, request: TypedRequest<T>) -> Result<T, ErrorReply> {
        request.call(|request, payload| Box::pin(self.call(request, payload))).await
    }

    /// As [`Broker::answer`], and returns the content of the answer.
    ///
    /// # Panics
    /// If the request has a batch. [`Broker::ask`] takes those.
    pub async fn ask_here<T>(&self, request: TypedRequest<T>) -> Result<T, BrokerError> {
        request.call_without_payload(|request| self.answer(request)).await
    }

    /// As [`Broker::call_node`], and returns the content of the answer.
    pub async fn ask_node<T>(&self, node: NodeId, request: TypedRequest<T>) -> Result<T, ErrorReply> {
        self.forwarder().ask_node(node, request).await
    }

    /// Appends records to a channel, whichever nodes lead its partitions. On success a majority has stored all of them.
    /// They count for the client's quota on this node.
    ///
    /// After an error, this call has stored no record, unless the error has `Retry::MayHaveCommitted`.
    pub fn append_records<'a>(
        &'a self,
        append: ChannelAppend<'a>,
    ) -> BoxFuture<'a, Result<AppendedRecords, ErrorReply>> {
        Box::pin(self.append_records_unless(append, std::future::pending()))
    }

    /// As [`Broker::append_records`]. If `refusal` completes before the quota allows the records, it is the result.
    pub async fn append_records_unless<E: From<ErrorReply>>(
        &self,
        append: ChannelAppend<'_>,
        refusal: impl Future<Output = E>,
    ) -> Result<AppendedRecords, E> {
        tokio::select! {
            biased;
            error = refusal => return Err(error),
            paid = self.access().pay_for_append(append.bytes(), QUOTA_WAIT_MAX) => paid?,
        }
        Ok(Box::pin(self.records().append_to_channel(append)).await?)
    }

    /// Lets one node answer a request, once.
    pub async fn call_node(&self, node: NodeId, request: Request) -> Result<Answer, ErrorReply> {
        self.forwarder().call_node(node, request).await
    }

    /// Lets this node and all connected members answer a request at the same time. Returns the answers that came
    /// `within` this time, ordered by node. Errors are left out.
    pub async fn ask_all<T>(&self, request: TypedRequest<T>, within: Duration) -> Vec<(NodeId, T)> {
        self.forwarder().ask_all(request, within).await
    }

    /// Begins to remove `node`: the cluster moves all its replicas away. Returns once that is committed.
    /// With `force`, also if the cluster then no longer survives the loss of a zone, or keeps only damaged copies.
    pub async fn drain_node(&self, node: NodeId, force: bool) -> Result<(), BrokerError> {
        self.cluster().drain_node(node, force, self.monitoring().intact_only_on(node)).await
    }

    async fn answer_with(&self, request: Request, payload: Bytes) -> Result<Answer, BrokerError> {
        if let Request::Append(request) = request {
            return Box::pin(self.records().answer_append(request)).await;
        }
        if let Request::Queues(request) = request {
            return self.queues().answer(request, payload).await;
        }
        if !request.appends_batch() {
            return self.answer(request).await;
        }
        self.records().append(&request, payload).await.await.map(Answer::from)
    }
}

impl Cluster for Broker {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move { Ok(self.call(request, payload).await?) })
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        Box::pin(async move { Ok(self.call_node(node, request).await?) })
    }
}

impl LocalHandler for Features {
    fn answer(
        self: Arc<Self>,
        context: Arc<Context>,
        request: Request,
        payload: Bytes,
    ) -> BoxedFuture<Result<Answer, BrokerError>> {
        Box::pin(async move { Broker { context, features: self }.answer_with(request, payload).await })
    }
}

/// Answers the requests that other nodes forward. The answer is empty if nothing was done.
pub(crate) fn service(features: Weak<Features>) -> Arc<BrokerService> {
    Arc::new(move |bytes| {
        let own = features.upgrade().map(Broker::of);
        Box::pin(async move {
            if bytes.first() == Some(&peers::FIRST_BYTE) {
                let Some(coordinator) = own.and_then(|own| own.transactions().coordinator().cloned()) else {
                    return Bytes::new();
                };
                return coordinator.answer(&bytes).await;
            }

            let (Some(own), Ok(forwarded)) = (own, ForwardedRequest::decode(&bytes)) else {
                return Bytes::new();
            };
            let ForwardedRequest { principal, certificate, request, payload, attributes, is_observer } =
                forwarded;
            let node = own.node();
            let what = request.description();
            let is_unlimited = carries_records(&request);
            let address = attributes.address.map(|ip| (ip, 0).into());
            let caller = if is_observer {
                own.for_observer()
            } else {
                own.for_caller(principal, address, certificate)
            };
            let broker = own.serving(caller);

            broker.set_roles(attributes.roles);
            let answer = broker.answer_with(request, payload.into()).await.map_err(|error| error.reply());
            let encoded = ForwardedRequest::encode_answer(&answer)
                .ok()
                .filter(|bytes| is_unlimited || bytes.len() <= ANSWER_BYTES_MAX);
            let too_long =
                || ForwardedRequest::encode_answer(&Err(BrokerError::NoAnswer { node, what }.reply())).ok();
            encoded.or_else(too_long).unwrap_or_default()
        })
    })
}

async fn answer(broker: &Broker, request: Request) -> Result<Answer, BrokerError> {
    let records = broker.records();
    let channels = broker.channels();
    let cluster = broker.cluster();
    let done = |()| Answer::Done;
    match request {
        Request::Metadata { channels } => metadata(broker, channels.as_deref()).await.map(Answer::Metadata),
        Request::CreateChannels { channels, options } => create(broker, channels, options).await,
        Request::CopyKeys(request) => Box::pin(records.answer_copy_keys(request)).await,
        Request::Archive => records.archive().await.map(Answer::Archive),
        Request::Backup { step, keep_ms } => records.back_up(step, keep_ms).await.map(Answer::Backup),
        Request::Barrier { token, group, step } => {
            Ok(Answer::Barrier { noted: broker.transactions().backup_barrier(token, group, step).await? })
        }
        Request::Settings { channel } => settings(broker, &channel).await.map(Answer::Settings),
        Request::ConfigureChannel { channel, partitions, set, reset } => {
            configure(broker, &channel, partitions, set, reset).await.map(done)
        }
        Request::DeleteChannel { name, generation } => {
            let deleted = channels.delete_channel(&name, generation).await;
            deleted.map(|generation| Answer::ChannelDeleted { generation })
        }
        Request::Trim { log, to } => Ok(Answer::Trimmed { log_start: channels.trim(log, to).await? }),
        Request::InitProducer => channels.init_producer().await.map(|id| Answer::Producer { id, epoch: 0 }),
        Request::OffsetAt { log, at, any_replica } => {
            records.offset_at(log, at, any_replica).await.map(|offset| Answer::Offset { offset })
        }
        Request::ChainAt { log, offset } => Ok(Answer::Chain { chain: records.chain_at(log, offset).await? }),
        Request::Verify { log, from } => records.verify(log, from).await.map(Answer::Verified),
        Request::SetCursor { log, name, offset } => channels.set_cursor(log, name, offset).await.map(done),
        Request::Cursors { log, name } => channels.cursors(log, name.as_deref()).await.map(Answer::Cursors),
        Request::NodeStatus { with_logs } => {
            cluster.node_status(with_logs).await.map(|status| Answer::NodeStatus(Box::new(status)))
        }
        Request::Cluster => cluster.members().await.map(|members| Answer::Cluster(Box::new(members))),
        Request::TransferLeader { group, to } => {
            cluster.transfer_leader(group, to).await.map(|()| Answer::TransferStarted)
        }
        Request::DrainNode { node, force } => broker.drain_node(node, force).await.map(done),
        Request::ClusterName { new } => cluster_name(broker, new).await.map(Answer::ClusterName),
        Request::AddZone { zone } => cluster.add_zone(zone).await.map(done),
        Request::RemoveZone { zone } => cluster.remove_zone(zone).await.map(done),
        Request::KeepNode { node } => cluster.keep_node(node).await.map(done),
        Request::MoveVotes { node } => cluster.move_votes(node).await.map(done),
        Request::ForgetNode { node } => cluster.forget_node(node).await.map(done),
        Request::Rebalance { dry_run } => cluster.rebalance(dry_run).await,
        Request::Balance(request) => Box::pin(broker.monitoring().answer_balance(request, channels)).await,
        Request::Consumers(request) => broker.consumer_groups().answer(request).await,
        Request::Access(request) => broker.access().answer(request).await,
        Request::Health(request) => broker.monitoring().answer_health(request).await,
        Request::Events(request) => broker.monitoring().events(request).await.map(Answer::Events),
        Request::Usage(request) => broker.monitoring().usage(request).await.map(Answer::Usage),
        Request::Search(request) => records.answer_search(request).await.map(Answer::Search),
        Request::Transactions(request) => broker.transactions().answer(request).await,
        Request::Queues(request) => broker.queues().answer(request, Bytes::new()).await,
        Request::Mirror(request) => mirror(broker, *request).await,
        Request::Keys(request) => keys(broker, request).await,
        Request::Config(request) => Box::pin(broker.features.settings.serve(&broker.context).answer(request))
            .await
            .map(Answer::Config),
        Request::Append(_) => Err(invalid_request!("only nodes may forward appends")),
        Request::Produce { .. }
        | Request::ProduceIf { .. }
        | Request::Copy { .. }
        | Request::Fetch(_)
        | Request::Echo { .. } => Err(invalid_request!("{} needs a payload", request.description())),
    }
}

/// If a `wanted` channel is missing, the node first catches up: another node may have created it a moment ago. A node
/// that cannot catch up does not know whether the channel exists, and says so.
async fn metadata(broker: &Broker, wanted: Option<&[String]>) -> Result<MetadataInfo, BrokerError> {
    let distinct_names = wanted.map(|names| names.iter().collect::<BTreeSet<_>>().len());
    let is_complete = |known: &MetadataInfo| distinct_names.is_none_or(|count| known.channels.len() == count);
    let known = broker.cluster().metadata(wanted)?;
    if is_complete(&known) {
        return Ok(known);
    }

    // A node that is cut off would wait in vain.
    let is_current = !broker.is_cut_off() && broker.catch_up_catalogue().await;
    let known = broker.cluster().metadata(wanted)?;
    if is_current || is_complete(&known) { Ok(known) } else { Err(not_ready!("the list of channels")) }
}

async fn mirror(broker: &Broker, request: MirrorRequest) -> Result<Answer, BrokerError> {
    Ok(Answer::Mirror(Box::new(broker.features.mirrors.answer(&broker.context, request).await?)))
}

async fn keys(broker: &Broker, request: KeyRequest) -> Result<Answer, BrokerError> {
    Box::pin(broker.features.keys.serve(&broker.context).answer(request)).await.map(Answer::Keys)
}

async fn cluster_name(broker: &Broker, new: Option<String>) -> Result<Option<String>, BrokerError> {
    match new {
        Some(name) => broker.cluster().rename(&name).await.map(|()| Some(name)),
        None => broker.cluster().name(),
    }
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
        ChannelStart::Continue | ChannelStart::At(_) => broker.channels().new_settings(named, replicas)?,
    };
    let created = broker.channels().create_channels(channels, start, &settings).await?;
    Ok(Answer::ChannelsCreated(created.into_iter().map(|one| one.map_err(|error| error.reply())).collect()))
}

/// The settings that have an effect, or that somebody has set.
async fn settings(broker: &Broker, channel: &str) -> Result<Vec<SettingInfo>, BrokerError> {
    let is_current = broker.catch_up_catalogue().await;
    let described = broker.channels().settings(channel).map_err(|error| error.unless_outdated(is_current))?;

    let info = |DescribedSetting { setting, value, source, has_effect }| {
        let name = setting.name().to_owned();
        let is_set = source == SettingSource::Own;
        let info =
            SettingInfo { name, value, is_set, can_change: setting.can_change(), is_enforced: has_effect };
        (has_effect || source != SettingSource::Default).then_some(info)
    };
    Ok(described.into_iter().filter_map(info).collect())
}

/// Changes the number of partitions of a channel, and then its settings.
async fn configure(
    broker: &Broker,
    channel: &str,
    partitions: Option<u32>,
    set: Vec<(String, String)>,
    reset: Vec<String>,
) -> Result<(), BrokerError> {
    broker.channels().configure_channel(channel, None, partitions, &setting_changes(&set, &reset)).await
}

#[cfg(test)]
mod tests {
    use tidelog_messages::access::Principal;
    use tidelog_messages::protocol::AccessRequest;

    use super::*;
    use crate::test_node::{TestNode, acl, change_access};

    /// Story: `tidelog channel configure --partitions` also needed the permission to change settings.
    #[tokio::test]
    async fn partitions_need_no_permission_for_settings() {
        let (_node, own) = TestNode::start_with_broker().await;
        let new =
            NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
        own.channels().create_channel(new).await.unwrap();
        change_access(&own, AccessRequest::Allow(acl("user:alice", "alter", "channel:orders"))).await;
        let alice = own.serve_as(Principal::User("alice".to_owned()));

        assert_eq!(configure(&alice, "orders", Some(3), Vec::new(), Vec::new()).await, Ok(()));
        let set = vec![("retention.ms".to_owned(), "1".to_owned())];
        let denied = configure(&alice, "orders", Some(4), set, Vec::new()).await;
        assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
    }
}
