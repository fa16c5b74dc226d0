//! The handlers of the API. Each translates a checked request into an operation, and its result into JSON.
//!
//! The name of a handler is the operation id in the OpenAPI document, which generated clients depend on.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use tidelog_broker::{Broker, BrokerError, Isolation};
use tidelog_messages::access::{Acl, Effect, Operation, ResourceKind};
use tidelog_messages::protocol::{
    BalanceRequest, ConnectionFilter, ConsumerPartitionInfo, DeadLetterAction, DeadLetterInfo, EventsRequest,
};
use tidelog_messages::quotas::{Entity, Rates};
use tidelog_operations::reset_offsets::{Reset, ResetPosition};
use tidelog_wire::ids::{LogId, Offset, TimestampMs};
use tidelog_wire::lengths::narrow;

pub(super) use super::appends::{append_batch, append_raw, produce};
pub(super) use super::events::follow_records;
pub(super) use super::jobs::{acknowledge_jobs, subscribe, take_jobs};
pub(super) use super::offsets::{commit_offsets, fetch_offsets};
use super::requests::{self, IsolationName, Permission, Quota, ResetTarget};
use super::routes::PROMETHEUS;
pub(super) use super::search::search_records;
use super::{Call, answers};
use crate::operations::{
    self, COMPARED_MAX, Chains, ChannelDraft, ComparedPartition, ComparedReplica, GroupDetail, ListedChannel,
    NamedQueue, RecordQuery, ResetPreview,
};
use crate::problem::Problem;

pub(super) type HandlerResult = Result<Response, Problem>;

const EVENTS_DEFAULT: u32 = 100;
const RECORDS_DEFAULT: u32 = 50;

pub(super) fn shown(answer: impl Serialize) -> Response {
    Json(answer).into_response()
}

fn created(answer: impl Serialize) -> Response {
    (StatusCode::CREATED, Json(answer)).into_response()
}

pub(super) fn done((): ()) -> Response {
    StatusCode::NO_CONTENT.into_response()
}

pub(super) async fn alive(broker: Arc<Broker>) -> Response {
    shown(answers::NodeLiveness { status: "alive", node: broker.node(), version: env!("CARGO_PKG_VERSION") })
}

pub(super) async fn readiness(broker: Arc<Broker>) -> Response {
    let readiness = broker.cluster().readiness().await;
    let status = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(answers::NodeReadiness { pid: std::process::id(), readiness })).into_response()
}

pub(super) async fn metrics(call: Call) -> HandlerResult {
    call.caller.viewing()?.check(Operation::Describe, ResourceKind::Cluster, "")?;
    // All who may see the cluster get the same page.
    let state = call.caller.state();
    let lost_log_lines = state.lost_log_lines.map_or(0, |count| count());
    let page = state.observer.monitoring().metrics_page(lost_log_lines).await;
    Ok(([(header::CONTENT_TYPE, PROMETHEUS)], page).into_response())
}

pub(super) async fn openapi(call: Call) -> HandlerResult {
    Ok(shown(super::openapi::document(call.caller.state())))
}

pub(super) async fn describe_session(call: Call) -> HandlerResult {
    Ok(shown(answers::Session { user: call.caller.name().map(str::to_owned) }))
}

pub(super) async fn log_in(call: Call) -> HandlerResult {
    let requests::Login { user, password } = call.body()?;
    let cookie = call.caller.log_in(&user, &password).await?;
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response())
}

pub(super) async fn log_out(call: Call) -> HandlerResult {
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, call.caller.log_out())]).into_response())
}

pub(super) async fn cluster(call: Call) -> HandlerResult {
    let broker = call.caller.viewing()?;
    broker.check(Operation::Describe, ResourceKind::Cluster, "")?;
    broker
        .cluster()
        .view()
        .map(shown)
        .ok_or_else(|| BrokerError::NotReady { what: format!("node {}", broker.node()) }.into())
}

pub(super) async fn cluster_name(call: Call) -> HandlerResult {
    Ok(shown(answers::ClusterName { name: call.caller.viewing()?.cluster().name()? }))
}

pub(super) async fn rename_cluster(call: Call) -> HandlerResult {
    let requests::NewName { name } = call.body()?;
    Ok(call.caller.acting()?.cluster().rename(&name).await.map(done)?)
}

pub(super) async fn list_connections(call: Call) -> HandlerResult {
    let requests::ConnectionsQuery { node, principal, contains: text } = call.parameters()?;
    operations::connections(&call.caller, ConnectionFilter { node, principal, text }).await.map(shown)
}

pub(super) async fn list_readers(call: Call) -> HandlerResult {
    let requests::ChannelPath { channel } = call.parameters()?;
    operations::channel_readers(&call.caller, &channel).await.map(shown)
}

pub(super) async fn health(call: Call) -> HandlerResult {
    operations::verdict(&call.caller).await.map(|health| shown(&*health))
}

pub(super) async fn acknowledge_loss(call: Call) -> HandlerResult {
    let requests::LossPath { loss } = call.parameters()?;
    operations::acknowledge_loss(&call.caller, loss).await.map(done)
}

pub(super) async fn list_events(call: Call) -> HandlerResult {
    let requests::EventsQuery { after, count, wait_ms } = call.parameters()?;
    let request = EventsRequest { after, count: count.unwrap_or(EVENTS_DEFAULT), wait_ms };
    operations::events(&call.caller, request).await.map(shown)
}

pub(super) async fn history(call: Call) -> HandlerResult {
    Ok(shown(answers::History { samples: operations::history(&call.caller).await? }))
}

pub(super) async fn list_backups(call: Call) -> HandlerResult {
    operations::backups(&call.caller).await.map(shown)
}

pub(super) async fn describe_balance(call: Call) -> HandlerResult {
    operations::balance_plan(&call.caller).await.map(shown)
}

pub(super) async fn pause_balancing(call: Call) -> HandlerResult {
    operations::change_balance(&call.caller, BalanceRequest::Pause { paused: true }).await.map(done)
}

pub(super) async fn resume_balancing(call: Call) -> HandlerResult {
    operations::change_balance(&call.caller, BalanceRequest::Pause { paused: false }).await.map(done)
}

pub(super) async fn limit_copies(call: Call) -> HandlerResult {
    let requests::Bandwidth { bytes_per_second } = call.body()?;
    operations::change_balance(&call.caller, BalanceRequest::LimitCopies { bytes_per_second }).await.map(done)
}

pub(super) async fn set_rebuild(call: Call) -> HandlerResult {
    let requests::Rebuild { after_ms } = call.body()?;
    operations::change_balance(&call.caller, BalanceRequest::RebuildAfter { ms: after_ms }).await.map(done)
}

pub(super) async fn drain_node(call: Call) -> HandlerResult {
    let requests::NodePath { node } = call.parameters()?;
    operations::change_balance(&call.caller, BalanceRequest::KeepLeadersOff { node, off: true })
        .await
        .map(done)
}

pub(super) async fn undo_drain(call: Call) -> HandlerResult {
    let requests::NodePath { node } = call.parameters()?;
    operations::change_balance(&call.caller, BalanceRequest::KeepLeadersOff { node, off: false })
        .await
        .map(done)
}

pub(super) async fn describe_replication(call: Call) -> HandlerResult {
    let requests::ChannelPath { channel } = call.parameters()?;
    operations::replica_progress(&call.caller, channel).await.map(shown)
}

pub(super) async fn set_replication(call: Call) -> HandlerResult {
    let requests::ChannelPath { channel } = call.parameters()?;
    let requests::Replication { generation, replicas: count } = call.body()?;
    operations::change_balance(
        &call.caller,
        BalanceRequest::SetReplicas { channel, generation: Some(generation), count },
    )
    .await
    .map(done)
}

pub(super) async fn list_mirrors(call: Call) -> HandlerResult {
    Ok(shown(answers::Mirrors { mirrors: operations::mirrors(&call.caller).await? }))
}

pub(super) async fn describe_mirror(call: Call) -> HandlerResult {
    let requests::MirrorPath { mirror } = call.parameters()?;
    operations::mirror(&call.caller, &mirror, true).await.map(shown)
}

pub(super) async fn pause_mirror(call: Call) -> HandlerResult {
    let requests::MirrorPath { mirror } = call.parameters()?;
    operations::pause_mirror(&call.caller, mirror, true).await.map(done)
}

pub(super) async fn resume_mirror(call: Call) -> HandlerResult {
    let requests::MirrorPath { mirror } = call.parameters()?;
    operations::pause_mirror(&call.caller, mirror, false).await.map(done)
}

pub(super) async fn list_channels(call: Call) -> HandlerResult {
    let listed = |ListedChannel { info, usage }| answers::ChannelSummary {
        name: info.name,
        generation: info.generation,
        state: info.state,
        partitions: info.partitions.len(),
        replicas: info.replicas,
        usage,
    };
    let channels = operations::channels(&call.caller).await?.into_iter().map(listed).collect();
    Ok(shown(answers::Channels { channels }))
}

pub(super) async fn create_channel(call: Call) -> HandlerResult {
    let draft: ChannelDraft = call.body()?;
    let name = draft.name.clone();
    let generation = operations::create_channel(&call.caller, draft).await?;
    Ok(created(answers::CreatedChannel { name, generation }))
}

pub(super) async fn describe_channel(call: Call) -> HandlerResult {
    let requests::ChannelPath { channel } = call.parameters()?;
    operations::channel(&call.caller, &channel).await.map(shown)
}

pub(super) async fn configure_channel(call: Call) -> HandlerResult {
    let requests::ChannelPath { channel } = call.parameters()?;
    operations::configure_channel(&call.caller, &channel, call.body()?).await.map(done)
}

pub(super) async fn delete_channel(call: Call) -> HandlerResult {
    let requests::DeletionQuery { channel, generation } = call.parameters()?;
    operations::delete_channel(&call.caller, &channel, generation).await.map(done)
}

pub(super) async fn trim(call: Call) -> HandlerResult {
    let requests::PartitionPath { channel, partition } = call.parameters()?;
    let requests::Trim { generation, to } = call.body()?;
    let log_start = operations::trim(&call.caller, &channel, LogId { generation, partition }, to).await?;
    Ok(shown(answers::TrimResult { log_start }))
}

pub(super) async fn compare_replicas(call: Call) -> HandlerResult {
    let requests::ReplicasQuery { channel, first, count } = call.parameters()?;
    let count = count.unwrap_or(COMPARED_MAX);
    let found = operations::compare_replicas(&call.caller, &channel, first, count).await?;
    // A chain can confirm a guess of the records, so it needs what reading them needs.
    let may_read = call
        .caller
        .acting()
        .is_ok_and(|broker| broker.check(Operation::Read, ResourceKind::Channel, &channel).is_ok());
    let replica = |ComparedReplica { node, end, chain }| {
        let chain =
            chain.and_then(|chain| may_read.then_some(chain).ok_or_else(|| "it needs a login".to_owned()));
        let hexadecimal = chain.as_ref().ok().map(|chain| format!("{:016x}", chain.get()));
        answers::ReplicaChain { node, end, chain: hexadecimal, error: chain.err() }
    };

    let partition = |ComparedPartition { partition, leader, chains, offset, replicas }| {
        let (chains, reason) = match chains {
            Chains::Equal => ("equal", None),
            Chains::Differ => ("differ", None),
            Chains::Unknown(reason) => ("unknown", Some(reason)),
        };
        let replicas = replicas.into_iter().map(replica).collect();
        answers::PartitionChains { partition, leader, chains, reason, offset, replicas }
    };

    let operations::Comparison { generation, partition_count, partitions } = found;
    let partitions = partitions.into_iter().map(partition).collect();
    Ok(shown(answers::Comparison { generation, partition_count, partitions }))
}

pub(super) async fn browse(call: Call) -> HandlerResult {
    let asked: requests::RecordsQuery = call.parameters()?;
    let from = match (asked.offset, asked.time) {
        (Some(offset), None) => operations::RecordPageStart::Offset(offset),
        (None, Some(time)) => operations::RecordPageStart::Time(time),
        (None, None) => operations::RecordPageStart::Newest,
        (Some(_), Some(_)) => return Err(Problem::malformed("it has both `offset` and `time`")),
    };

    let query = RecordQuery {
        generation: asked.generation,
        partition: asked.partition,
        from,
        count: asked.count.unwrap_or(RECORDS_DEFAULT),
        search: asked.search.map(String::into_bytes),
        isolation: match asked.isolation {
            IsolationName::Uncommitted => Isolation::Uncommitted,
            IsolationName::Committed => Isolation::Committed,
        },
    };

    let (LogId { generation, .. }, page) = operations::browse(&call.caller, &asked.channel, query).await?;
    let operations::RecordPage { records, from, next, log_start, high_watermark } = page;
    let records = records.into_iter().map(answers::Record::from).collect();
    Ok(shown(answers::Records { generation, records, from, next, log_start, high_watermark }))
}

pub(super) async fn list_share_groups(call: Call) -> HandlerResult {
    operations::share_groups(&call.caller).await.map(shown)
}

pub(super) async fn describe_share_group(call: Call) -> HandlerResult {
    let requests::ShareGroupPath { group: name } = call.parameters()?;
    let operations::ShareGroupDetail { subscriptions, queues, members, settings } =
        operations::share_group(&call.caller, &name).await?;
    let queue =
        |NamedQueue { channel, log, state }| answers::Queue { channel, partition: log.partition, state };
    let queues = queues.into_iter().map(queue).collect();
    Ok(shown(answers::ShareGroup { name, subscriptions, queues, members, settings }))
}

pub(super) async fn list_dead_letters(call: Call) -> HandlerResult {
    let requests::DeadLettersQuery { group, channel, partition, offset, count } = call.parameters()?;
    let from = operations::PageStart { channel: &channel, partition, offset };
    let count = count.unwrap_or(RECORDS_DEFAULT);
    let queues = operations::share_group(&call.caller, &group).await?.queues;
    let page = operations::dead_letters(&call.caller, &group, &queues, from, count).await?;
    let letters = page.letters.into_iter().map(|(record, info)| {
        let DeadLetterInfo { deliveries, reason, written_at, report, .. } = info;
        answers::DeadLetter { record, deliveries, reason, written_at, report }
    });

    Ok(shown(answers::DeadLetters {
        dead_letters: letters.collect(),
        next: page.next,
        complete: page.complete,
    }))
}

pub(super) async fn retry_dead_letters(call: Call) -> HandlerResult {
    let requests::ShareGroupPath { group } = call.parameters()?;
    let requests::Selection { record } = call.body()?;
    operations::settle_dead_letters(&call.caller, &group, record, DeadLetterAction::Retry).await.map(shown)
}

pub(super) async fn discard_dead_letters(call: Call) -> HandlerResult {
    let requests::ShareGroupPath { group } = call.parameters()?;
    let requests::Selection { record } = call.body()?;
    operations::settle_dead_letters(&call.caller, &group, record, DeadLetterAction::Discard).await.map(shown)
}

pub(super) async fn list_groups(call: Call) -> HandlerResult {
    operations::groups(&call.caller).await.map(shown)
}

pub(super) async fn describe_group(call: Call) -> HandlerResult {
    let requests::GroupPath { group: name } = call.parameters()?;
    let GroupDetail { info, lag, channels } = operations::group(&call.caller, &name).await?;
    let lags = lag.iter().flat_map(|lag| &lag.partitions);
    let lags: BTreeMap<_, _> = lags.map(|lag| ((lag.channel.as_str(), lag.partition), lag)).collect();
    let partition = |ConsumerPartitionInfo { log, committed, member }: &ConsumerPartitionInfo| {
        let channel = channels.get(&log.generation)?;
        let lag = lags.get(&(channel.as_str(), log.partition.get()));
        let member = member.and_then(|place| info.members.get(narrow(place.into())));
        Some(answers::GroupPartition {
            channel: channel.clone(),
            generation: log.generation,
            partition: log.partition,
            committed: *committed,
            member: member.map(|member| member.id.clone()),
            end: lag.and_then(|lag| lag.end),
            records: lag.and_then(|lag| lag.records),
            seconds: lag.and_then(|lag| lag.seconds),
        })
    };

    let partitions = info.partitions.iter().filter_map(partition).collect();
    let state = info.state;
    let assignor = info.assignor;
    let members = info.members;
    Ok(shown(answers::Group { name, state, assignor, lag: lag.map(|lag| lag.lag), members, partitions }))
}

pub(super) async fn delete_group(call: Call) -> HandlerResult {
    let requests::GroupPath { group } = call.parameters()?;
    operations::delete_group(&call.caller, &group).await.map(done)
}

pub(super) async fn preview_reset(call: Call) -> HandlerResult {
    let requests::ResetQuery { group, to, at, channel, partition } = call.parameters()?;
    let to = match (to, at) {
        (ResetTarget::Earliest, None) => ResetPosition::Earliest,
        (ResetTarget::Latest, None) => ResetPosition::Latest,
        (ResetTarget::Time, Some(time)) => ResetPosition::Time(TimestampMs(time)),
        (ResetTarget::Offset, Some(offset)) => ResetPosition::Offset(Offset(offset.unsigned_abs())),
        (_, _) => {
            return Err(Problem::malformed("`to=time` and `to=offset` need `at`, and the others have none"));
        }
    };
    operations::preview_reset(&call.caller, &group, Reset { to, channel, partition }).await.map(shown)
}

pub(super) async fn apply_reset(call: Call) -> HandlerResult {
    let requests::GroupPath { group } = call.parameters()?;
    let ResetPreview { partitions, .. } = call.body()?;
    operations::apply_reset(&call.caller, &group, &partitions).await.map(drop).map(done)
}

pub(super) async fn list_users(call: Call) -> HandlerResult {
    Ok(shown(answers::Users { users: operations::users(&call.caller).await? }))
}

pub(super) async fn set_user(call: Call) -> HandlerResult {
    let requests::UserPath { user } = call.parameters()?;
    let requests::Password { password } = call.body()?;
    operations::set_user(&call.caller, &user, &password).await.map(done)
}

pub(super) async fn remove_user(call: Call) -> HandlerResult {
    let requests::UserPath { user } = call.parameters()?;
    operations::remove_user(&call.caller, &user).await.map(done)
}

pub(super) async fn list_permissions(call: Call) -> HandlerResult {
    let mut all = answers::Permissions { permissions: Vec::new(), denials: Vec::new() };
    for Acl { principal, resource, operations, effect, from } in operations::permissions(&call.caller).await?
    {
        let list = if effect == Effect::Allow { &mut all.permissions } else { &mut all.denials };
        list.push(Permission {
            principal: principal.to_string(),
            operations: operations.into_iter().map(|operation| operation.name().to_owned()).collect(),
            resource: resource.to_string(),
            from: from.map(|range| range.to_string()),
        });
    }
    Ok(shown(all))
}

pub(super) async fn allow(call: Call) -> HandlerResult {
    operations::add_rule(&call.caller, rule(Effect::Allow, call.body()?)?).await.map(done)
}

pub(super) async fn withdraw(call: Call) -> HandlerResult {
    operations::withdraw(&call.caller, rule(Effect::Allow, call.body()?)?).await.map(done)
}

pub(super) async fn deny(call: Call) -> HandlerResult {
    operations::add_rule(&call.caller, rule(Effect::Deny, call.body()?)?).await.map(done)
}

pub(super) async fn lift_denial(call: Call) -> HandlerResult {
    operations::withdraw(&call.caller, rule(Effect::Deny, call.body()?)?).await.map(done)
}

fn rule(
    effect: Effect,
    Permission { principal, operations: names, resource, from }: Permission,
) -> Result<Acl, Problem> {
    let names = if names.iter().any(|name| name == "all") { "all".to_owned() } else { names.join(",") };
    operations::parse_rule(effect, &principal, &names, &resource, from.as_deref())
}

pub(super) async fn list_quotas(call: Call) -> HandlerResult {
    let quota = |(entity, Rates { produce, consume }): (Entity, Rates)| {
        let [user, client_id] = entity.texts().map(|text| text.map(str::to_owned));
        Quota { user, client_id, producer_byte_rate: produce, consumer_byte_rate: consume }
    };
    let quotas = operations::quotas(&call.caller).await?.into_iter().map(quota).collect();
    Ok(shown(answers::Quotas { quotas }))
}

pub(super) async fn set_quota(call: Call) -> HandlerResult {
    let Quota { user, client_id, producer_byte_rate: produce, consumer_byte_rate: consume } = call.body()?;
    let entity = Entity::of_texts(user.as_deref(), client_id.as_deref());
    operations::set_quota(&call.caller, entity, Rates { produce, consume }).await.map(done)
}

pub(super) async fn remove_quota(call: Call) -> HandlerResult {
    let requests::QuotaQuery { user, client_id } = call.parameters()?;
    let entity = Entity::of_texts(user.as_deref(), client_id.as_deref());
    operations::remove_quota(&call.caller, entity).await.map(done)
}
