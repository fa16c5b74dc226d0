//! The front-end of a simulated node: passes the requests of one connection to the broker.
//!
//! As on a Kafka connection, requests begin in their order, several produce requests are under way at once, and the
//! responses keep the order. If the client hangs up, the unfinished requests are dropped where they are.
//!
//! It decides nothing. Not here: the way between client and node (`super::connections`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_broker::{
    BoxedFuture, Broker, BrokerError, ChannelRef, ClientInfo, ConsumerGroups, Isolation, JoinOptions, Meter,
    OffsetQuery, PartitionBatch, Principal, ProducePipeline, ResponseBudget, TransactionSession,
};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, HeartbeatRequest, MemberIdentity, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetFetchRequestGroup,
};
use tidelog_messages::protocol::{ChannelStart, Condition, FetchRequest, OffsetSpec};
use tidelog_node::runtime::Clock;
use tidelog_wire::ids::{LogId, Offset};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::protocol::{
    Call, GUEST, GroupRequest, METERED, Position, Request, Response, Sender, Share, Topic, TransactionRequest,
};
use super::serve_queues::{self, ShareSession};
use super::{intruder, serve_transactions};
use crate::environment::processes::Process;
use crate::node::Report;
use crate::oracle::broker::audit;

/// Bytes per read. Small, so that a client needs several reads for a log.
const READ_BYTES: u32 = 4 << 10;
const CLIENT: ClientInfo<'static> = ClientInfo { id: "member", host: "simulated" };

/// Serves the `calls` of a connection until its client hangs up.
pub(super) async fn serve(
    broker: Arc<Broker>,
    process: &Process<Report>,
    mut calls: UnboundedReceiver<Arc<Call>>,
) {
    let pipeline = broker.records().pipeline();
    let session = Arc::<(TransactionSession, ShareSession)>::default();
    let guest = broker.serve_from(Principal::User(GUEST.to_owned()), Some(super::guest::ADDRESS));
    let intruding = broker.serve_as(intruder::principal());
    let forging = intruding.records().pipeline();
    let meter = broker.serve_as(Principal::User(METERED.to_owned())).access().meter();
    let (to_respond, mut begun) = unbounded_channel();
    let receiving = async {
        while let Some(call) = calls.recv().await {
            let arrived = Clock::now(process);
            wait_for_quota(&meter, &call.request).await;
            if Clock::now(process) > arrived {
                process.report(Report::Throttled);
                if calls.is_closed() {
                    return;
                }
            }

            process.report(Report::Serves(Arc::clone(&call)));
            let (broker, pipeline) =
                if intruder::is_its_own(&call) { (&intruding, &forging) } else { (&broker, &pipeline) };
            let response = if let Request::Produce { topic, batches } = &call.request {
                produce(pipeline, topic, batches).await
            } else if let Request::AppendIf(attempt) = &call.request {
                Box::pin(attempt.execute(broker, pipeline)).await
            } else if let Request::Transaction(TransactionRequest::Produce(writer, writes)) = &call.request {
                serve_transactions::produce(pipeline, writer, writes).await
            } else {
                let is_guest = matches!(call.request, Request::GuestFetch { .. });
                let administrator = administrator_for(broker, &call);
                let broker =
                    administrator.unwrap_or_else(|| Arc::clone(if is_guest { &guest } else { broker }));
                let call = Arc::clone(&call);
                let session = Arc::clone(&session);
                Box::pin(
                    async move { execute(&broker, &session, &call).await.unwrap_or_else(Response::Failed) },
                )
            };
            drop(to_respond.send((call, response)));
        }
    };

    let responding = async {
        while let Some((call, response)) = begun.recv().await {
            process.report(Report::Responds(call, response.await));
        }
    };
    tokio::select! {
        biased;
        () = receiving => {}
        () = responding => {}
    }
}

/// An administrator asks for each change, from an address that tells the checker of the audit log which request it was.
fn administrator_for(broker: &Broker, call: &Call) -> Option<Arc<Broker>> {
    let is_change = matches!(
        call.request,
        Request::Create { .. }
            | Request::Delete { .. }
            | Request::Configure { .. }
            | Request::AddPartitions { .. }
            | Request::Trim { .. }
            | Request::Access(_)
    );
    let address = (audit::address_of(call.number), 0).into();
    (is_change && broker.limited_client().is_none())
        .then(|| broker.serve_from(Principal::User(METERED.to_owned()), Some(address)))
}

/// Waits until the quota allows the batches of a request.
async fn wait_for_quota(meter: &Meter, request: &Request) {
    let bytes = if let Request::Produce { batches, .. } = request {
        batches.iter().map(|(_, batch)| batch.len()).sum()
    } else if let Request::AppendIf(attempt) = request {
        attempt.batch.bytes().len()
    } else if let Request::Transaction(TransactionRequest::Produce(_, writes)) = request {
        writes.iter().map(|write| write.batch.bytes().len()).sum()
    } else {
        return;
    };
    if meter.has_quotas()
        && let Some(mut admitted) = meter.admit_produce(None, bytes).await
    {
        admitted.settle_produce();
    }
}

async fn produce(
    pipeline: &Arc<ProducePipeline>,
    topic: &Topic,
    batches: &[(u32, Bytes)],
) -> BoxedFuture<Response> {
    let channel = match topic {
        Topic::Name(name) => ChannelRef::Name(name),
        Topic::Id(uuid, _) => ChannelRef::Uuid(*uuid),
    };
    let batch = |(partition, records): &(u32, Bytes)| PartitionBatch {
        channel,
        partition: partition.cast_signed(),
        records: records.clone(),
        condition: Some(Condition::InHeaders),
        refusal: None,
    };

    let batches = batches.iter().map(batch).collect();
    let produced = pipeline.produce(None, batches, Duration::MAX).await;
    Box::pin(async move { Response::Produced(produced.await) })
}

async fn execute(
    broker: &Broker,
    (session, share_session): &(TransactionSession, ShareSession),
    call: &Call,
) -> Result<Response, BrokerError> {
    match &call.request {
        Request::Metadata { name } => {
            let mut found = broker.cluster().metadata(Some(std::slice::from_ref(name)))?;
            broker.cluster().add_expected_leaders(&mut found);
            return Ok(Response::Channel(found.channels.pop()));
        }
        Request::Post(post) => {
            return post.execute(broker).await.map(Response::Posted).map_err(BrokerError::Forwarded);
        }
        Request::InitProducer => return broker.channels().init_producer().await.map(Response::Producer),
        Request::Fetch { log, from, is_linearizable, any_replica } => {
            if *is_linearizable {
                broker
                    .records()
                    .list_offsets(&[(*log, OffsetQuery::Latest)], Isolation::Uncommitted)
                    .await
                    .pop()
                    .transpose()?;
            }
            return fetch(broker, *log, *from, *any_replica, Isolation::Uncommitted).await;
        }
        Request::GuestFetch { name } => {
            let log = broker.channels().find_log(ChannelRef::Name(name), 0, Operation::Read)?;
            fetch(broker, log, None, true, Isolation::Uncommitted).await?;
        }
        Request::Create { channel, settings } => {
            let settings = settings.iter().map(|(setting, value)| (setting.name(), value.as_str()));
            let settings = broker.channels().new_settings(settings, channel.replicas)?;
            let created =
                broker.channels().create_channels(vec![channel.clone()], ChannelStart::Continue, &settings);
            created.await?.pop().transpose()?;
        }
        Request::Delete { name, generation } => {
            broker.channels().delete_channel(name, Some(*generation)).await?;
        }
        Request::Configure { name, changes } => {
            broker.channels().change_settings(name, changes, false).await?;
        }
        Request::AddPartitions { name, partitions } => {
            broker.channels().set_partitions(name, *partitions).await?;
        }
        Request::Trim { log, start } => drop(broker.channels().trim(*log, *start).await?),
        Request::Cursor { log, name, place } => {
            broker.channels().set_cursor(*log, name.clone(), *place).await?;
        }
        Request::Access(change) => drop(broker.access().answer(change.clone()).await?),
        Request::Group(name, request) => {
            let response = of_group(broker.consumer_groups(), name.clone(), request).await;
            return Ok(response.unwrap_or_else(Response::Refused));
        }
        Request::Transaction(TransactionRequest::Read { log, from }) => {
            return fetch(broker, *log, *from, true, Isolation::Committed).await;
        }
        Request::Transaction(request) => return serve_transactions::execute(broker, session, request).await,
        Request::Queue(group, request) => {
            return Box::pin(serve_queues::execute(broker, share_session, call.client, group, request)).await;
        }
        Request::Produce { .. } | Request::AppendIf(_) => {
            unreachable!("the pipeline of the connection takes them")
        }
    }
    Ok(Response::Done)
}

/// Responses are small here.
#[derive(Debug)]
pub struct UnlimitedBudget;

impl ResponseBudget for UnlimitedBudget {
    async fn grow(&mut self, _: usize) {}

    fn shrink(&mut self, _: usize) {}
}

async fn fetch(
    broker: &Broker,
    log: LogId,
    from: Option<Offset>,
    any_replica: bool,
    isolation: Isolation,
) -> Result<Response, BrokerError> {
    let offset = match from {
        Some(offset) => offset,
        None => broker.records().offset_at(log, OffsetSpec::Earliest, true).await?,
    };
    let request = FetchRequest {
        log,
        offset,
        max_bytes: READ_BYTES,
        min_bytes: 1,
        max_wait_ms: 10,
        any_replica,
        isolation,
    };
    Ok(Response::Fetched(offset, broker.records().fetch(&request, &mut UnlimitedBudget).await?))
}

async fn of_group(
    groups: ConsumerGroups<'_>,
    group_id: String,
    request: &GroupRequest,
) -> Result<Response, ErrorCode> {
    match request {
        GroupRequest::FindCoordinator => groups.coordinator_of(&group_id).map(Response::Coordinator),
        GroupRequest::Join(join) => {
            let options = JoinOptions { id_required: true, may_skip: true };
            let joined = groups.join(join.clone(), options, CLIENT).await;
            let has_id = joined.error_code == ErrorCode::MEMBER_ID_REQUIRED;
            unless(if has_id { ErrorCode::NONE } else { joined.error_code }, Response::Joined(joined))
        }
        GroupRequest::Sync(sync) => {
            let synced = groups.sync(sync.clone()).await;
            unless(synced.error_code, Response::Synced(synced.assignment))
        }
        GroupRequest::Heartbeat(sender) => {
            let Sender { member_id, instance_id: group_instance_id, epoch: generation_id } = sender.clone();
            let heartbeat = HeartbeatRequest { group_id, generation_id, member_id, group_instance_id };
            groups.heartbeat(heartbeat).await.map(|()| Response::Done)
        }
        GroupRequest::Leave(sender) => {
            let Sender { member_id, instance_id: group_instance_id, .. } = sender.clone();
            let member = [MemberIdentity { member_id, group_instance_id, reason: None }];
            groups.leave(&group_id, &member).await?.pop().transpose().map(|_| Response::Done)
        }
        GroupRequest::ConsumerHeartbeat(heartbeat) => {
            let heard = groups.consumer_heartbeat(heartbeat.clone(), CLIENT).await;
            unless(heard.error_code, Response::Heard(heard))
        }
        GroupRequest::Commit { sender, topic, partitions, position } => {
            let request = commit_request(group_id, sender, topic, partitions, position);
            let topics = groups.commit_offsets(request).await.topics;
            let mut results =
                topics.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code);
            let first = results.next().unwrap_or(ErrorCode::NONE);
            // Some partitions may not be added yet. The checkers know one result for all, so it is unknown then.
            let is_partial = results.any(|other| other != first);
            unless(if is_partial { ErrorCode::COORDINATOR_NOT_AVAILABLE } else { first }, Response::Done)
        }
        GroupRequest::FetchOffsets { .. } => {
            let all = OffsetFetchRequestGroup { group_id, ..OffsetFetchRequestGroup::default() };
            let found = groups.fetch_offsets(all).await;
            let offsets = found.topics.into_iter().flat_map(|topic| topic.partitions).map(|found| {
                let metadata = found.metadata.unwrap_or_default();
                (found.partition_index, Position { offset: found.committed_offset, metadata })
            });
            unless(found.error_code, Response::Offsets(offsets.collect::<BTreeMap<_, _>>()))
        }
    }
}

fn commit_request(
    group_id: String,
    sender: &Sender,
    topic: &str,
    partitions: &[Share],
    position: &Position,
) -> OffsetCommitRequest {
    let partition = |share: &Share| OffsetCommitRequestPartition {
        partition_index: share.partition,
        committed_offset: position.offset,
        committed_metadata: Some(position.metadata.clone()),
        ..OffsetCommitRequestPartition::default()
    };
    let partitions = partitions.iter().map(partition).collect();
    OffsetCommitRequest {
        group_id,
        generation_id_or_member_epoch: sender.epoch,
        member_id: sender.member_id.clone(),
        group_instance_id: sender.instance_id.clone(),
        topics: vec![OffsetCommitRequestTopic { name: topic.to_owned(), partitions }],
        ..OffsetCommitRequest::default()
    }
}

fn unless(error: ErrorCode, response: Response) -> Result<Response, ErrorCode> {
    if error == ErrorCode::NONE { Ok(response) } else { Err(error) }
}
