//! The handlers of the API. Each translates a checked request into an operation, and its result into JSON.
//!
//! The name of a handler is the operation id in the OpenAPI document, which generated clients depend on.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::{Value, json};
use tidelog_broker::{Broker, BrokerError, Isolation};
use tidelog_wire::access::{Acl, Operation, ResourceKind};
use tidelog_wire::ids::{LogId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::protocol::{
    BrowseFrom, Browsed, BrowsedRecord, ConsumerMemberInfo, ConsumerPartitionInfo, DeadLetterAction,
    DeadLetterInfo, EventsRequest, Excerpt,
};
use tidelog_wire::quotas::{Entity, Rates};

use super::routes::PROMETHEUS;
use super::{Call, read};
use crate::admin::operations::{
    self, COMPARED_MAX, Chains, ComparedPartition, ComparedReplica, GroupDetail, ListedChannel, NamedQueue,
    NewRecord, RecordQuery, Reset, ResetStep, ResetTo,
};
use crate::admin::problem::Problem;
use crate::log_lines::LOG_LINES;

type Answered = Result<Response, Problem>;

const EVENTS_DEFAULT: u32 = 100;
const RECORDS_DEFAULT: u32 = 50;

fn shown(answer: impl Serialize) -> Response {
    Json(answer).into_response()
}

fn created(answer: impl Serialize) -> Response {
    (StatusCode::CREATED, Json(answer)).into_response()
}

fn done((): ()) -> Response {
    StatusCode::NO_CONTENT.into_response()
}

pub(super) async fn alive(broker: Arc<Broker>) -> Response {
    shown(json!({ "status": "alive", "node": broker.node(), "version": env!("CARGO_PKG_VERSION") }))
}

/// An answer with the id of this process. So a tool that has started a node notices if another one has its port.
#[derive(Serialize)]
struct OfProcess<T> {
    pid: u32,
    #[serde(flatten)]
    answer: T,
}

pub(super) async fn readiness(broker: Arc<Broker>) -> Response {
    let readiness = broker.cluster().readiness().await;
    let status = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(OfProcess { pid: std::process::id(), answer: readiness })).into_response()
}

pub(super) async fn metrics(call: Call) -> Answered {
    call.visitor.viewing()?.check(Operation::Describe, ResourceKind::Cluster, "")?;
    // All who may see the cluster get the same page.
    let page = call.visitor.state().broker.monitoring().metrics_page(LOG_LINES.lost()).await;
    Ok(([(header::CONTENT_TYPE, PROMETHEUS)], page).into_response())
}

pub(super) async fn openapi(call: Call) -> Answered {
    Ok(shown(super::openapi::document(call.visitor.state())))
}

pub(super) async fn describe_session(call: Call) -> Answered {
    Ok(shown(json!({ "user": call.visitor.name() })))
}

pub(super) async fn log_in(call: Call) -> Answered {
    let (user, password): (String, String) = (call.field("user")?, call.field("password")?);
    let cookie = call.visitor.log_in(&user, &password).await?;
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response())
}

pub(super) async fn log_out(call: Call) -> Answered {
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, call.visitor.log_out())]).into_response())
}

pub(super) async fn cluster(call: Call) -> Answered {
    let broker = call.visitor.viewing()?;
    broker.check(Operation::Describe, ResourceKind::Cluster, "")?;
    broker
        .cluster()
        .view()
        .map(shown)
        .ok_or_else(|| BrokerError::NotReady { what: format!("node {}", broker.node()) }.into())
}

pub(super) async fn health(call: Call) -> Answered {
    operations::verdict(&call.visitor).await.map(|health| shown(&*health))
}

pub(super) async fn acknowledge_loss(call: Call) -> Answered {
    operations::acknowledge_loss(&call.visitor, call.get("loss")?).await.map(done)
}

pub(super) async fn list_events(call: Call) -> Answered {
    let (count, wait_ms): (Option<u32>, Option<u32>) = (call.get("count")?, call.get("wait_ms")?);
    let (count, wait_ms) = (count.unwrap_or(EVENTS_DEFAULT), wait_ms.unwrap_or(0));
    operations::events(&call.visitor, EventsRequest { after: call.get("after")?, count, wait_ms })
        .await
        .map(shown)
}

pub(super) async fn history(call: Call) -> Answered {
    Ok(shown(json!({ "samples": operations::history(&call.visitor).await? })))
}

pub(super) async fn list_backups(call: Call) -> Answered {
    operations::backups(&call.visitor).await.map(shown)
}

pub(super) async fn list_channels(call: Call) -> Answered {
    let listed = |ListedChannel { info, usage }| {
        json!({
            "name": info.name,
            "generation": info.generation,
            "state": info.state,
            "partitions": info.partitions.len(),
            "replicas": info.replicas,
            "usage": usage,
        })
    };
    let channels = operations::channels(&call.visitor).await?.into_iter().map(listed).collect();
    Ok(shown(BTreeMap::from([("channels", Value::Array(channels))])))
}

pub(super) async fn create_channel(call: Call) -> Answered {
    let generation = operations::create_channel(&call.visitor, read(&call.body)?).await?;
    Ok(created(json!({ "name": call.body.get("name"), "generation": generation })))
}

pub(super) async fn describe_channel(call: Call) -> Answered {
    operations::channel(&call.visitor, call.text("channel")).await.map(shown)
}

pub(super) async fn configure_channel(call: Call) -> Answered {
    operations::configure_channel(&call.visitor, call.text("channel"), read(&call.body)?).await.map(done)
}

pub(super) async fn delete_channel(call: Call) -> Answered {
    operations::delete_channel(&call.visitor, call.text("channel"), call.get("generation")?).await.map(done)
}

pub(super) async fn trim(call: Call) -> Answered {
    let log = LogId { generation: call.field("generation")?, partition: call.get("partition")? };
    let log_start = operations::trim(&call.visitor, call.text("channel"), log, call.field("to")?).await?;
    Ok(shown(json!({ "log_start": log_start })))
}

pub(super) async fn compare_replicas(call: Call) -> Answered {
    let (first, count): (Option<u32>, Option<u32>) = (call.get("first")?, call.get("count")?);
    let (first, count) = (first.unwrap_or(0), count.unwrap_or(COMPARED_MAX));
    let found = operations::compare_replicas(&call.visitor, call.text("channel"), first, count).await?;
    // A chain can confirm a guess of the records, so it needs what reading them needs.
    let may_read = call.visitor.acting().is_ok_and(|broker| {
        broker.check(Operation::Read, ResourceKind::Channel, call.text("channel")).is_ok()
    });
    let replica = |ComparedReplica { node, end, chain }| {
        let chain =
            chain.and_then(|chain| may_read.then_some(chain).ok_or_else(|| "it needs a login".to_owned()));
        let hexadecimal = chain.as_ref().ok().map(|chain| format!("{:016x}", chain.get()));
        json!({ "node": node, "end": end, "chain": hexadecimal, "error": chain.err() })
    };
    let partition = |ComparedPartition { partition, leader, chains, offset, replicas }| {
        let (chains, reason) = match chains {
            Chains::Equal => ("equal", None),
            Chains::Differ => ("differ", None),
            Chains::Unknown(reason) => ("unknown", Some(reason)),
        };
        json!({
            "partition": partition,
            "leader": leader,
            "chains": chains,
            "reason": reason,
            "offset": offset,
            "replicas": replicas.into_iter().map(replica).collect::<Vec<_>>(),
        })
    };
    let partitions: Vec<_> = found.partitions.into_iter().map(partition).collect();
    Ok(shown(
        json!({ "generation": found.generation, "partition_count": found.partition_count, "partitions": partitions }),
    ))
}

pub(super) async fn produce(call: Call) -> Answered {
    let is_base64 = call.field::<Option<String>>("encoding")?.is_some_and(|encoding| encoding == "base64");
    let bytes = |object: &Value, name: &str| match object.get(name).and_then(Value::as_str) {
        Some(text) if is_base64 => STANDARD
            .decode(text)
            .map(Some)
            .map_err(|error| Problem::malformed(format!("a {name} is not base64: {error}"))),
        text => Ok(text.map(|text| text.as_bytes().to_vec())),
    };
    let mut headers = Vec::new();
    for header in call.body.get("headers").and_then(Value::as_array).into_iter().flatten() {
        let name = header.get("name").and_then(Value::as_str).unwrap_or_default();
        headers.push((name.as_bytes().to_vec(), bytes(header, "value")?));
    }
    let (key, value) = (bytes(&call.body, "key")?, bytes(&call.body, "value")?);
    let record = NewRecord {
        generation: call.field("generation")?,
        partition: call.field("partition")?,
        key,
        value,
        headers,
    };
    operations::produce(&call.visitor, call.text("channel"), record).await.map(created)
}

pub(super) async fn browse(call: Call) -> Answered {
    let from = match (call.get("offset")?, call.get("time")?) {
        (Some(offset), None) => BrowseFrom::Offset(offset),
        (None, Some(time)) => BrowseFrom::Time(time),
        (None, None) => BrowseFrom::Newest,
        (Some(_), Some(_)) => return Err(Problem::malformed("it has both `offset` and `time`")),
    };
    let query = RecordQuery {
        generation: call.get("generation")?,
        partition: call.get("partition")?,
        from,
        count: call.get::<Option<u32>>("count")?.unwrap_or(RECORDS_DEFAULT),
        search: call.get::<Option<String>>("search")?.map(String::into_bytes),
        isolation: if call.text("isolation") == "uncommitted" {
            Isolation::Uncommitted
        } else {
            Isolation::Committed
        },
    };
    let (log, page) = operations::browse(&call.visitor, call.text("channel"), query).await?;
    let Browsed { records, from, next, log_start, high_watermark } = page;
    Ok(shown(json!({
        "generation": log.generation,
        "records": records.iter().map(record).collect::<Vec<_>>(),
        "from": from,
        "next": next,
        "log_start": log_start,
        "high_watermark": high_watermark,
    })))
}

fn record(record: &BrowsedRecord) -> Value {
    let header = |(name, value): &(Excerpt, Option<Excerpt>)| json!({ "name": excerpt(name), "value": value.as_ref().map(excerpt) });
    json!({
        "offset": record.offset,
        "time": record.time,
        "key": record.key.as_ref().map(excerpt),
        "value": record.value.as_ref().map(excerpt),
        "headers": record.headers.iter().map(header).collect::<Vec<_>>(),
        "header_count": record.header_count,
    })
}

fn excerpt(Excerpt { bytes, length }: &Excerpt) -> Value {
    let (text, whole) = (std::str::from_utf8(bytes).ok(), wide(bytes.len()) == *length);
    json!({ "base64": STANDARD.encode(bytes), "text": text, "length": length, "whole": whole })
}

fn member(ConsumerMemberInfo { id, instance, client, host }: &ConsumerMemberInfo) -> Value {
    json!({ "id": id, "instance": instance, "client": client, "host": host })
}

pub(super) async fn list_share_groups(call: Call) -> Answered {
    operations::share_groups(&call.visitor).await.map(shown)
}

pub(super) async fn describe_share_group(call: Call) -> Answered {
    let group = operations::share_group(&call.visitor, call.text("group")).await?;
    let queue = |NamedQueue { channel, log, state }: &NamedQueue| json!({ "channel": channel, "partition": log.partition, "state": state });
    Ok(shown(json!({
        "name": call.text("group"),
        "subscriptions": group.subscriptions,
        "queues": group.queues.iter().map(queue).collect::<Vec<_>>(),
        "members": group.members.iter().map(member).collect::<Vec<_>>(),
        "settings": group.settings,
    })))
}

pub(super) async fn list_dead_letters(call: Call) -> Answered {
    let (partition, offset): (Option<Partition>, Option<Offset>) =
        (call.get("partition")?, call.get("offset")?);
    let from = (call.text("channel"), partition.unwrap_or_default(), offset.unwrap_or_default());
    let (group, count) = (call.text("group"), call.get::<Option<u32>>("count")?.unwrap_or(RECORDS_DEFAULT));
    let queues = operations::share_group(&call.visitor, group).await?.queues;
    let page = operations::dead_letters(&call.visitor, (group, &queues), from, count).await?;
    let letters = page.letters.into_iter().map(|(record, info)| {
        let DeadLetterInfo { deliveries, reason, written_at, report, .. } = info;
        json!({ "record": record, "deliveries": deliveries, "reason": reason, "written_at": written_at, "report": report })
    });
    Ok(shown(
        json!({ "dead_letters": letters.collect::<Vec<_>>(), "next": page.next, "complete": page.complete }),
    ))
}

pub(super) async fn retry_dead_letters(call: Call) -> Answered {
    let (group, only) = (call.text("group"), call.field("record")?);
    operations::settle_dead_letters(&call.visitor, group, only, DeadLetterAction::Retry).await.map(shown)
}

pub(super) async fn discard_dead_letters(call: Call) -> Answered {
    let (group, only) = (call.text("group"), call.field("record")?);
    operations::settle_dead_letters(&call.visitor, group, only, DeadLetterAction::Discard).await.map(shown)
}

pub(super) async fn list_groups(call: Call) -> Answered {
    operations::groups(&call.visitor).await.map(shown)
}

pub(super) async fn describe_group(call: Call) -> Answered {
    let GroupDetail { info, lag, channels } = operations::group(&call.visitor, call.text("group")).await?;
    let lags = lag.iter().flat_map(|lag| &lag.partitions);
    let lags: BTreeMap<_, _> = lags.map(|lag| ((lag.channel.as_str(), lag.partition), lag)).collect();
    let partition = |ConsumerPartitionInfo { log, committed, member }: &ConsumerPartitionInfo| {
        let channel = channels.get(&log.generation)?;
        let lag = lags.get(&(channel.as_str(), log.partition.get()));
        Some(json!({
            "channel": channel,
            "generation": log.generation,
            "partition": log.partition,
            "committed": committed,
            "member": member.and_then(|place| info.members.get(narrow(place.into()))).map(|member| &member.id),
            "end": lag.and_then(|lag| lag.end),
            "records": lag.and_then(|lag| lag.records),
            "seconds": lag.and_then(|lag| lag.seconds),
        }))
    };
    Ok(shown(json!({
        "name": call.text("group"),
        "state": info.state,
        "assignor": info.assignor,
        "lag": lag.as_ref().map(|lag| &lag.lag),
        "members": info.members.iter().map(member).collect::<Vec<_>>(),
        "partitions": info.partitions.iter().filter_map(partition).collect::<Vec<_>>(),
    })))
}

pub(super) async fn delete_group(call: Call) -> Answered {
    operations::delete_group(&call.visitor, call.text("group")).await.map(done)
}

pub(super) async fn preview_reset(call: Call) -> Answered {
    let to = match (call.text("to"), call.get::<Option<i64>>("at")?) {
        ("earliest", None) => ResetTo::Earliest,
        ("latest", None) => ResetTo::Latest,
        ("time", Some(time)) => ResetTo::Time(TimestampMs(time)),
        ("offset", Some(offset)) => ResetTo::Offset(Offset(offset.unsigned_abs())),
        (_, _) => {
            return Err(Problem::malformed("`to=time` and `to=offset` need `at`, and the others have none"));
        }
    };
    let reset = Reset { to, channel: call.get("channel")?, partition: call.get("partition")? };
    operations::preview_reset(&call.visitor, call.text("group"), reset).await.map(shown)
}

pub(super) async fn apply_reset(call: Call) -> Answered {
    let steps: Vec<ResetStep> = call.field("partitions")?;
    operations::apply_reset(&call.visitor, call.text("group"), &steps).await.map(done)
}

pub(super) async fn list_users(call: Call) -> Answered {
    Ok(shown(json!({ "users": operations::users(&call.visitor).await? })))
}

pub(super) async fn set_user(call: Call) -> Answered {
    let password: String = call.field("password")?;
    operations::set_user(&call.visitor, call.text("user"), &password).await.map(done)
}

pub(super) async fn remove_user(call: Call) -> Answered {
    operations::remove_user(&call.visitor, call.text("user")).await.map(done)
}

pub(super) async fn list_permissions(call: Call) -> Answered {
    let rule = |Acl { principal, resource, operations }| {
        let operations: Vec<_> = operations.into_iter().map(Operation::name).collect();
        json!({ "principal": principal.to_string(), "operations": operations, "resource": resource.to_string() })
    };
    let rules: Vec<_> = operations::permissions(&call.visitor).await?.into_iter().map(rule).collect();
    Ok(shown(json!({ "permissions": rules })))
}

pub(super) async fn allow(call: Call) -> Answered {
    operations::allow(&call.visitor, rule(&call)?).await.map(done)
}

pub(super) async fn withdraw(call: Call) -> Answered {
    operations::withdraw(&call.visitor, rule(&call)?).await.map(done)
}

fn rule(call: &Call) -> Result<Acl, Problem> {
    let (principal, resource): (String, String) = (call.field("principal")?, call.field("resource")?);
    let names: Vec<String> = call.field("operations")?;
    let names = if names.iter().any(|name| name == "all") { "all".to_owned() } else { names.join(",") };
    operations::parse_rule(&principal, &names, &resource)
}

pub(super) async fn list_quotas(call: Call) -> Answered {
    let quota = |(entity, Rates { produce, consume }): &(Entity, Rates)| {
        let [user, client_id] = entity.texts();
        json!({ "user": user, "client_id": client_id, "producer_byte_rate": produce, "consumer_byte_rate": consume })
    };
    let quotas: Vec<_> = operations::quotas(&call.visitor).await?.iter().map(quota).collect();
    Ok(shown(json!({ "quotas": quotas })))
}

pub(super) async fn set_quota(call: Call) -> Answered {
    let (user, client_id): (Option<String>, Option<String>) = (call.field("user")?, call.field("client_id")?);
    let entity = Entity::of_texts(user.as_deref(), client_id.as_deref());
    let rates =
        Rates { produce: call.field("producer_byte_rate")?, consume: call.field("consumer_byte_rate")? };
    operations::set_quota(&call.visitor, entity, rates).await.map(done)
}

pub(super) async fn remove_quota(call: Call) -> Answered {
    let (user, client_id): (Option<String>, Option<String>) = (call.get("user")?, call.get("client_id")?);
    let entity = Entity::of_texts(user.as_deref(), client_id.as_deref());
    operations::remove_quota(&call.visitor, entity).await.map(done)
}
