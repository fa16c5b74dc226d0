//! Permissions of clients.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    AccessRequest, Answer, BackupStep, ConsumerRequest, Request, TransactionRequest,
};
use tidelog_state::access::AccessChange;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{MirrorChange, SourceFetch};
use tidelog_state::outcome::Outcome;
use tidelog_tls::scram::{self, ScramHash};
use tidelog_wire::ids::{Chain, ChannelUuid, ClusterId, LeaderEpoch, LogId, ProducerEpoch, TimestampMs};
use tidelog_wire::records::TransactionEnd;

use super::*;
use crate::test_node::{CLUSTER as CLUSTER_ID, acl, change_access};

/// Methods for front-ends that need no permission.
const FREE: &[(&str, &str)] = &[
    ("compacted_to", "says nothing about the records"),
    ("is_mirrored", "says nothing about the records"),
    ("within_quota", "only waits: the answer has the check"),
    ("admit_partitions", "only counts: the creation has the check"),
    ("answer", "calls a method with a check"),
    ("call", "the node that answers has the check"),
    ("append_records", "the node that answers has the check"),
    ("append_records_unless", "the node that answers has the check"),
    ("observer", "it has fewer permissions than any caller"),
    ("call_node", "the node that answers has the check"),
    ("ask", "the node that answers has the check"),
    ("ask_here", "calls a method with a check"),
    ("ask_node", "the node that answers has the check"),
    ("ask_all", "the node that answers has the check"),
    ("effects", "says nothing about the cluster"),
    ("report_limit", "part of the start"),
    ("budget", "part of the start"),
    ("attach_admin_certificate", "part of the start"),
    ("watch_health", "part of the start"),
    ("new", "creates the node's own broker"),
    ("attach", "part of the start"),
    ("attach_mirrors", "part of the start"),
    ("reload_master_keys", "follows a signal, and no request"),
    ("new_channel", "a rule"),
    ("record_event", "follows a change that has the check"),
    ("start_audit_log", "part of the start"),
    ("flush_audit_log", "part of the stop"),
    ("note_login", "part of a login"),
    ("note_failed_login", "part of a login"),
    ("attach_credentials", "part of the start"),
    ("begin_stop", "part of the stop"),
    ("serve_as", "creates a broker with fewer permissions"),
    ("at", "creates a broker for the same client"),
    ("is_admin", "needed for a login; never sent to a client"),
    ("roles", "the client's own"),
    ("set_roles", "part of a login"),
    ("serve_from", "creates a broker with fewer permissions"),
    ("consumer_groups", "each of its requests has a check, which the Kafka front-end tests"),
    ("access", "each of its methods is in these tests"),
    ("channels", "each of its methods is in these tests"),
    ("records", "each of its methods is in these tests"),
    ("cluster", "each of its methods is in these tests"),
    ("monitoring", "each of its methods is in these tests"),
    ("meter", "only lets requests wait"),
    ("pipeline", "checks each batch as `produce` does"),
    ("watch", "returns no data: the fetch has the check"),
    ("users", "needed before a client has any permission; never sent to one"),
    ("hashing", "part of the start"),
    ("stopped", "part of the stop"),
    ("transactions", "each of its requests has a check, which these tests call"),
    ("queues", "each of its requests has a check, which the tests of queues call"),
    ("limited_client", "says who calls"),
    ("is_cut_off", "state of this node"),
    ("cut_off", "ends the connection"),
    ("copying_nodes", "shortens a list of replicas that the client may see"),
    ("gone_nodes", "shortens a list that every client may see"),
    ("shows_channel", "is the check"),
    ("with_certificate", "creates a broker with fewer permissions"),
    ("is_revoked", "is the check"),
    ("certificate_revoked", "ends the connection"),
    ("log_certificate_refused", "returns no data"),
    ("login_ended", "ends the connection"),
    ("token_login_ended", "ends the connection"),
    ("attach_tokens", "part of the start"),
    ("follow_settings", "part of the start"),
    ("tokens", "needed before a client has any permission"),
    ("log_in_with_token", "needed before a client has any permission"),
    ("admit_token", "needed before a client has any permission"),
    ("salt_cluster", "a login shows it before a client has any permission"),
    ("scram_keys", "needed before a client has any permission; never sent to one"),
    ("may", "is the check"),
    ("with_channel_names", "leaves out the names that the client may not see"),
    ("check", "is the check"),
    ("check_creation", "is the check"),
    ("add_expected_leaders", "completes what the client may see"),
    ("connected", "state of this node"),
    ("is_stopping", "state of this node"),
    ("node", "state of this node"),
    ("time", "state of this node"),
    ("limits", "state of this node"),
    ("counts", "state of this node"),
    ("metrics", "state of this node"),
    ("identity", "state of this node"),
    ("origin", "state of this node"),
    ("certificate_expires", "state of this node"),
    ("kafka_certificate_expires", "state of this node"),
    ("readiness", "state of this node"),
    ("metrics_page", "state of this node"),
    ("start_sampling", "part of the start"),
    ("decode_with", "part of the start"),
    ("trace_appends", "part of the start"),
    ("name", "every client may know where it is"),
    ("list_connection", "returns no data"),
    ("meta_leader", "clients must find it"),
    ("echo", "returns what the client sent"),
    ("is_channel_name", "a rule"),
    ("is_reserved_name", "a rule"),
    ("may_write", "is the check"),
    ("check_batches", "reads only what the client sent"),
    ("copies", "a rule"),
    ("new_settings", "a rule"),
    ("settings_of_new", "a rule"),
    ("catch_up_catalogue", "returns no data"),
    ("stamps_append_time", "asked about a batch that the client has appended"),
];

/// An operation, and the kinds of resources of which one must allow it.
type Requirement = (Operation, &'static [ResourceKind]);

const CHANNEL: &[ResourceKind] = &[ResourceKind::Channel];
const CLUSTER: &[ResourceKind] = &[ResourceKind::Cluster];
const READ: Requirement = (Operation::Read, CHANNEL);
const WRITE: Requirement = (Operation::Write, CHANNEL);
const CREATE: Requirement = (Operation::Create, &[ResourceKind::Channel, ResourceKind::Cluster]);
const DELETE: Requirement = (Operation::Delete, CHANNEL);
const SEE: Requirement = (Operation::Describe, CHANNEL);
const SEE_GROUP: Requirement = (Operation::Describe, &[ResourceKind::ConsumerGroup]);
const SEE_CLUSTER: Requirement = (Operation::Describe, CLUSTER);
const SEE_ID: Requirement = (Operation::Describe, &[ResourceKind::Transaction]);
const WRITE_ID: Requirement = (Operation::Write, &[ResourceKind::Transaction]);
const CHANGE_CLUSTER: Requirement = (Operation::Alter, CLUSTER);

/// A method, what it needs, and whether it was denied.
type Attempt = (&'static str, Requirement, bool);

fn denied<T>(name: &'static str, needs: Requirement, result: &Result<T, BrokerError>) -> Attempt {
    (name, needs, matches!(result, Err(BrokerError::Denied { .. })))
}

/// Calls that read. Each says whether it was denied, or returned nothing.
async fn read(broker: &Arc<Broker>, log: LogId, uuid: ChannelUuid) -> Vec<Attempt> {
    let records = broker.records();
    let channels = broker.channels();
    let fetches = [LogFetch {
        log,
        offset: Offset(0),
        bytes_max: 1,
        any_replica: false,
        isolation: Default::default(),
    }];

    let limits = FetchLimits { bytes_min: 0, bytes_max: 1, wait: Duration::ZERO };
    let fetched = records.fetch_many(&fetches, limits, &mut CountingBudget::default()).await.remove(0);
    let committed = records
        .fetch(
            &FetchRequest { isolation: Isolation::Committed, ..fetch(log, 0) },
            &mut CountingBudget::default(),
        )
        .await;
    let earliest = records.offset_at(log, OffsetSpec::Earliest, true).await;
    vec![
        denied("fetch", READ, &records.fetch(&fetch(log, 0), &mut CountingBudget::default()).await),
        denied("fetch", READ, &committed),
        denied("fetch_many", READ, &fetched),
        denied(
            "list_offsets",
            SEE,
            &records.list_offsets(&[(log, OffsetQuery::Latest)], Isolation::Committed).await.remove(0),
        ),
        denied(
            "list_offsets",
            SEE,
            &records.list_offsets(&[(log, OffsetQuery::Latest)], Isolation::Uncommitted).await.remove(0),
        ),
        denied("offset_at", SEE, &earliest),
        denied("keeps_every_key", SEE, &channels.keeps_every_key(log)),
        denied("catch_up", SEE, &records.catch_up(log).await),
        denied("chain_at", READ, &records.chain_at(log, Offset(0)).await),
        denied("record_at_time", SEE, &records.record_at_time(log, true, TimestampMs(0)).await),
        denied("newest_record", SEE, &records.newest_record(log).await),
        denied("divergence", SEE, &records.divergence(log, Offset(0), LeaderEpoch(1)).await),
        denied("epoch_end", SEE, &records.epoch_end(log, LeaderEpoch(1)).await),
        denied("verify", READ, &records.verify(log, Offset(0)).await),
        denied("answer_search", READ, &records.answer_search(search::first_step(log)).await),
        denied("cursors", SEE, &channels.cursors(log, None).await),
        denied("cursors_as_set", SEE, &channels.cursors_as_set(log).await),
        denied("settings", (Operation::DescribeConfigs, CHANNEL), &channels.settings("orders")),
        denied("find_log", READ, &channels.find_log(ChannelRef::Name("orders"), 0, Operation::Read)),
        denied("find_channel", READ, &channels.find_channel(ChannelRef::Name("orders"), Operation::Read)),
        denied("archive", SEE_CLUSTER, &records.archive().await),
        denied("health", SEE_CLUSTER, &broker.monitoring().health().await),
        denied("events", SEE_CLUSTER, &broker.monitoring().events(events::NEWEST).await),
        denied("protection", SEE_CLUSTER, &broker.access().protection().await),
        denied("rules", SEE_CLUSTER, &broker.access().rules().await),
        denied("quotas", (Operation::DescribeConfigs, CLUSTER), &broker.access().quotas().await),
        denied("mechanisms", SEE_CLUSTER, &broker.access().mechanisms().await),
        denied("partition_groups", SEE_CLUSTER, &broker.cluster().partition_groups().await),
        denied("members", SEE_CLUSTER, &broker.cluster().members().await),
        denied("node_status", SEE_CLUSTER, &broker.cluster().node_status(true).await),
        denied("log_sizes", SEE_CLUSTER, &records.log_sizes(|_, _| true).await),
        denied(
            "usage",
            SEE_CLUSTER,
            &broker.monitoring().usage(tidelog_messages::protocol::UsageRequest::NodeChannels).await,
        ),
        ("metadata", SEE, broker.cluster().metadata(None).unwrap().channels.is_empty()),
        ("channel_name_of", SEE, channels.channel_name_of(log).is_none()),
        ("channel_name", SEE, channels.channel_name(uuid).is_none()),
        ("log_start", SEE, channels.log_start(log).is_none()),
        ("leader_epoch", SEE, channels.leader_epoch(log).is_none()),
        ("leadership", SEE, channels.leadership(log).is_none()),
        ("view", SEE_CLUSTER, broker.cluster().view().is_none()),
    ]
}

/// The requests of [`Broker::transactions`], and the native ones of consumer groups. None of them finds anything.
async fn coordinate(broker: &Arc<Broker>, log: LogId) -> Vec<Attempt> {
    let of = broker.transactions();
    let session = TransactionSession::default();
    let run = ProducerEpoch::default();
    let native = async |request| broker.answer(Request::Transactions(request)).await;
    let abort_copied = TransactionRequest::AbortCopied { log, producer: run.id };
    let describe = ConsumerRequest::Describe { name: "billing".to_owned() };
    vec![
        denied("coordinator_of", SEE_ID, &of.coordinator_of("shop")),
        denied("describe", SEE_ID, &of.describe("shop").await),
        denied("init", WRITE_ID, &of.init("shop", 0, None).await),
        denied("add_logs", WRITE_ID, &of.add_logs(&session, "shop", run, &[]).await),
        denied("end", WRITE_ID, &of.end(&session, "shop", run, TransactionEnd::Aborted, Protocol::New).await),
        denied("abort", WRITE_ID, &of.abort("shop", 1).await),
        denied("producers", READ, &of.producers(log).await),
        denied("held", SEE_CLUSTER, &native(TransactionRequest::Held).await),
        denied("abort_copied", CHANGE_CLUSTER, &native(abort_copied).await),
        denied(
            "backup_barrier",
            CHANGE_CLUSTER,
            &of.backup_barrier(1, GROUP, tidelog_messages::protocol::BarrierStep::Hold).await,
        ),
        denied("answer", SEE_GROUP, &broker.consumer_groups().answer(describe).await),
    ]
}

fn backup_step() -> BackupStep {
    let name = "monday".to_owned();
    let channels = Vec::new();
    let saved = Vec::new();
    BackupStep { name, token: 1, channels, reads_back: false, group: GROUP, saved }
}

/// Calls that change something, the deletion last.
async fn change(broker: &Arc<Broker>, log: LogId) -> Vec<Attempt> {
    let channels = broker.channels();
    let cluster = broker.cluster();
    let node = NodeId(0);
    let settings = BTreeMap::from([("retention.ms".to_owned(), SettingChange::Reset)]);
    let created =
        channels.create_channels(vec![new("other")], ChannelStart::Continue, &NewSettings::default()).await;
    vec![
        denied("produce", WRITE, &broker.records().produce(log, batch_of(&["x"])).await),
        denied("append", WRITE, &copy(broker, log, Offset(0), Chain(0), batch_of(&["x"]), None).await),
        denied("init_producer", WRITE, &channels.init_producer().await),
        denied("set_cursor", READ, &channels.set_cursor(log, "reader".to_owned(), None).await),
        denied("create_channel", CREATE, &channels.create_channel(new("another")).await),
        denied("create_channels", CREATE, &created.unwrap().remove(0)),
        denied("ensure_channel", CREATE, &channels.ensure_channel(new("wanted")).await),
        denied("set_partitions", (Operation::Alter, CHANNEL), &channels.set_partitions("orders", 2).await),
        denied(
            "change_settings",
            (Operation::AlterConfigs, CHANNEL),
            &channels.change_settings("orders", &settings, false).await,
        ),
        denied(
            "configure_channel",
            (Operation::AlterConfigs, CHANNEL),
            &channels.configure_channel("orders", Some(log.generation), None, &settings).await,
        ),
        denied("transfer_leader", CHANGE_CLUSTER, &cluster.transfer_leader(GROUP, node).await),
        denied("elect_preferred", CHANGE_CLUSTER, &cluster.elect_preferred([GROUP].into(), PROMPT).await),
        denied("confirm_time", CHANGE_CLUSTER, &broker.monitoring().confirm_time(broker.time()).await),
        denied("acknowledge_loss", CHANGE_CLUSTER, &broker.monitoring().acknowledge_loss(1).await),
        denied("drain_node", CHANGE_CLUSTER, &broker.drain_node(node, false).await),
        denied("rename", CHANGE_CLUSTER, &cluster.rename("prod").await),
        denied("give_first_name", CHANGE_CLUSTER, &cluster.give_first_name("prod".parse().unwrap()).await),
        denied("add_zone", CHANGE_CLUSTER, &cluster.add_zone("west".to_owned()).await),
        denied("remove_zone", CHANGE_CLUSTER, &cluster.remove_zone("west".to_owned()).await),
        denied("keep_node", CHANGE_CLUSTER, &cluster.keep_node(node).await),
        denied("move_votes", CHANGE_CLUSTER, &cluster.move_votes(node).await),
        denied("forget_node", CHANGE_CLUSTER, &cluster.forget_node(node).await),
        denied("rebalance", SEE_CLUSTER, &cluster.rebalance(true).await),
        denied(
            "answer",
            CHANGE_CLUSTER,
            &broker.access().answer(AccessRequest::RemoveUser { name: "nobody".to_owned() }).await,
        ),
        denied("back_up", CHANGE_CLUSTER, &broker.records().back_up(backup_step(), None).await),
        denied("trim", DELETE, &channels.trim(log, Offset(0)).await),
        denied(
            "delete_channels",
            DELETE,
            &channels.delete_channels(&[("orders", None)]).await.unwrap().remove(0),
        ),
        denied(
            "copy_fetched",
            CHANGE_CLUSTER,
            &broker.records().copy_fetched("east", log, SourceFetch::default(), Bytes::new(), 0).await,
        ),
        denied("change_mirror", CHANGE_CLUSTER, &broker.change_mirror("east", 1, MirrorChange::Delete).await),
        denied("delete_channel", DELETE, &channels.delete_channel("orders", None).await),
    ]
}

/// The types whose public methods these tests must know.
const TYPES: [&str; 7] = ["Broker", "Context", "Access", "Channels", "Records", "ClusterAdmin", "Monitoring"];

/// The public methods of [`TYPES`], from the source. A name occurs once for each type that has it.
#[expect(clippy::disallowed_methods, reason = "the test reads the source that it checks")]
fn methods() -> Vec<String> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    let mut folders = vec![source];
    while let Some(folder) = folders.pop() {
        let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        let (inner, rest): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
        folders.extend(inner.into_iter().filter(|folder| !folder.ends_with("tests")));
        files.extend(rest);
    }

    let is_checked = |block: &&str| {
        let head = block.split(" {\n").next().unwrap();
        head.split([' ', '<']).any(|word| TYPES.contains(&word))
    };
    let mut found = Vec::new();

    for path in files {
        let text = std::fs::read_to_string(path).unwrap();
        for block in text.split("\nimpl").skip(1).filter(is_checked) {
            let block = block.split("\n}\n").next().unwrap();
            let public = block.lines().filter_map(|line| line.strip_prefix("    pub "));
            let names = public.filter_map(|line| line.split_once("fn ")?.1.split(['(', '<']).next());
            found.extend(names.map(str::to_owned));
        }
    }

    found.sort_unstable();
    found
}

/// A front-end that gives each connection its own broker cannot forget a check, whatever it calls.
#[tokio::test]
async fn every_method_that_touches_data_needs_a_permission() {
    let (_node, own, log) = node_with_channel("orders").await;
    let uuid = own.cluster().metadata(None).unwrap().channels[0].uuid;
    let eve = own.serve_as(Principal::User("eve".to_owned()));
    let tried = [Box::pin(read(&eve, log, uuid)).await, change(&eve, log).await].concat();
    let coordinated = coordinate(&eve, log).await;
    let allowed: Vec<_> = tried.iter().chain(&coordinated).filter(|(_, _, denied)| !denied).collect();
    assert!(allowed.is_empty(), "{allowed:?}");
    assert_eq!(own.cluster().metadata(None).unwrap().channels.len(), 1, "nothing was created or deleted");

    // Consecutive calls with one name try one method. Other equal names belong to different types.
    let mut known: Vec<&str> = tried.iter().map(|(name, _, _)| *name).collect();
    known.dedup();
    known.extend(FREE.iter().map(|(name, _)| *name));
    known.sort_unstable();
    assert_eq!(methods(), known, "a new method belongs into this test, or into the list of free ones");
}

/// Each client here has one operation on all resources of one kind. So a method that checks a wrong
/// operation, or a wrong kind, is found.
#[tokio::test]
async fn every_method_needs_the_right_permission() {
    let (_node, own) = TestNode::start_with_broker().await;
    for (kind, resource) in [
        (ResourceKind::ConsumerGroup, "group:*"),
        (ResourceKind::Transaction, "transaction:*"),
        (ResourceKind::Channel, "channel:*"),
        (ResourceKind::Cluster, "cluster"),
    ] {
        for granted in Operation::ALL {
            let user = format!("{}-{resource}", granted.name()).replace(['*', ':'], "");
            let rule = acl(&format!("user:{user}"), granted.name(), resource);
            change_access(&own, AccessRequest::Allow(rule)).await;

            let client = own.serve_as(Principal::User(user));
            let log = channel(&own, "orders").await;
            let uuid = own.cluster().metadata(Some(&["orders".to_owned()])).unwrap().channels[0].uuid;
            for (name, (operation, kinds), denied) in [
                Box::pin(read(&client, log, uuid)).await,
                coordinate(&client, log).await,
                change(&client, log).await,
            ]
            .concat()
            {
                let is_allowed = kinds.contains(&kind) && operation.is_in(&[granted].into());
                assert_eq!(denied, !is_allowed, "{name} with {granted:?} on {resource}");
            }

            // One of the clients has deleted it.
            drop(own.channels().delete_channel("orders", None).await);
        }
    }
}

#[tokio::test]
async fn an_error_names_only_the_channels_that_the_client_may_describe() {
    let (_node, own) = TestNode::start_with_broker().await;
    let orders = channel(&own, "orders").await;
    let salaries = channel(&own, "salaries").await;
    change_access(&own, AccessRequest::Allow(acl("user:alice", "read", "channel:orders"))).await;
    let alice = own.serve_as(Principal::User("alice".to_owned()));
    let shown = |broker: &Broker, log: LogId| {
        let error = BrokerError::ReadFailed { log, reason: "no disk".to_owned() };
        broker.with_channel_names(&error.to_string())
    };

    assert!(shown(&alice, orders).starts_with("E2120 partition 0 of channel `orders`: "));
    assert!(shown(&own, salaries).starts_with("E2120 partition 0 of channel `salaries`: "));
    let unnamed = format!("E2120 partition 0 of channel generation {}: ", salaries.generation);
    assert!(shown(&alice, salaries).starts_with(&unnamed));
}

#[tokio::test]
async fn a_connection_follows_the_rules_as_they_change() {
    let (_node, own) = TestNode::start_with_broker().await;
    let orders = channel(&own, "orders-eu").await;
    let salaries = channel(&own, "salaries").await;
    let alice = own.serve_as(Principal::User("alice".to_owned()));
    let names = || -> Vec<String> {
        alice.cluster().metadata(None).unwrap().channels.into_iter().map(|channel| channel.name).collect()
    };
    assert_eq!(names(), <[&str; 0]>::default());

    let rule = || acl("user:alice", "write", "channel:orders-*");
    change_access(&own, AccessRequest::Allow(rule())).await;
    change_access(&own, AccessRequest::Allow(acl("user:bob", "all", "channel:*"))).await;
    alice.records().produce(orders, batch_of(&["x"])).await.unwrap();
    assert_eq!(names(), ["orders-eu"]);

    let error = fetched(&alice, fetch(orders, 0)).await.unwrap_err();
    let text = "E2270 user:alice has no permission to read channel:orders-eu; nothing was done";
    assert!(error.to_string().starts_with(text), "{error}");
    let error = alice.records().produce(salaries, batch_of(&["x"])).await.unwrap_err().to_string();
    assert!(!error.contains("salaries"), "the name is secret, too: {error}");
    assert_eq!(own.counts().denied.get(), 2);

    change_access(&own, AccessRequest::Withdraw(rule())).await;
    let error = alice.records().produce(orders, batch_of(&["x"])).await.unwrap_err();
    assert!(matches!(error, BrokerError::Denied { kind: ResourceKind::Channel, .. }), "{error}");
    assert_eq!(
        own.access().answer(AccessRequest::Acls).await,
        Ok(Answer::Acls(vec![acl("user:bob", "all", "channel:*")]))
    );
}

/// In one request, each channel has a result of its own.
#[tokio::test]
async fn only_the_allowed_channels_of_a_request_are_created() {
    let (_node, own) = TestNode::start_with_broker().await;
    change_access(&own, AccessRequest::Allow(acl("client:*", "create", "channel:mine-*"))).await;
    let client = own.serve_as(Principal::Client("app".to_owned()));
    let channels = ["a", "mine-1", "b", "mine-2"].map(new).to_vec();
    let created = client
        .channels()
        .create_channels(channels, ChannelStart::Continue, &NewSettings::default())
        .await
        .unwrap();

    assert_eq!(created.iter().map(Result::is_ok).collect::<Vec<_>>(), [false, true, false, true]);
    let names: Vec<_> =
        own.cluster().metadata(None).unwrap().channels.into_iter().map(|channel| channel.name).collect();
    assert_eq!(names, ["mine-1", "mine-2"]);
}

/// Story: a user was removed, or got another password because the old one was stolen. Open connections
/// stayed logged in, some of them as administrators.
#[tokio::test]
async fn a_login_ends_with_its_password() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let name = || "alice".to_owned();
    let set = |user: &str, password| AccessRequest::SetUser {
        name: user.to_owned(),
        keys: Box::new(scram::user_keys(CLUSTER_ID, user, password)),
    };
    assert_eq!(broker.access().scram_keys("alice", ScramHash::Sha256), None);

    let mut last: Option<BoxedFuture<()>> = None;
    for password in ["first", "second"] {
        change_access(&broker, set("alice", password)).await;
        if let Some(ended) = last.take() {
            tokio::time::timeout(PROMPT, ended).await.expect("the password is another one");
        }

        let [one, other] = [ScramHash::Sha256, ScramHash::Sha512]
            .map(|hash| broker.access().scram_keys("alice", hash).unwrap());
        assert!(one.matches_password(password) && other.matches_password(password));

        let mut ended = broker.access().login_ended(name(), one);
        change_access(&broker, set("bob", password)).await;
        let early = tokio::time::timeout(Duration::ZERO, &mut ended).await;
        assert!(early.is_err(), "another user has changed");
        last = Some(ended);
    }

    assert_eq!(
        broker.access().answer(AccessRequest::Users).await,
        Ok(Answer::Users(vec![name(), "bob".to_owned()]))
    );
    change_access(&broker, AccessRequest::RemoveUser { name: name() }).await;
    tokio::time::timeout(PROMPT, last.unwrap()).await.expect("the user is removed");
    assert_eq!(broker.access().scram_keys("alice", ScramHash::Sha256), None);

    for (user, keys) in [
        ("a,b", scram::user_keys(CLUSTER_ID, "a,b", "x")),
        ("carol", scram::user_keys(CLUSTER_ID, "dave", "x")),
    ] {
        let request = AccessRequest::SetUser { name: user.to_owned(), keys: Box::new(keys) };
        let error = broker.access().answer(request).await.unwrap_err();
        assert!(matches!(error, BrokerError::InvalidRequest { .. }), "{error}");
    }
}

/// Story: a restore failed at the first user, because the new cluster accepted only salts with its own id.
#[tokio::test]
async fn the_first_user_decides_to_which_cluster_all_salts_belong() {
    let (node, broker) = TestNode::start_with_broker().await;
    let lost = ClusterId(CLUSTER_ID.0 + 1);
    let add = |cluster, user: &str, password| AccessRequest::AddUser {
        name: user.to_owned(),
        keys: Box::new(scram::user_keys(cluster, user, password)),
    };
    let salt_cluster = async || broker.access().answer(AccessRequest::SaltCluster).await.unwrap();
    assert_eq!(salt_cluster().await, Answer::SaltCluster(CLUSTER_ID));

    change_access(&broker, add(lost, "alice", "sesame")).await;
    assert_eq!(
        (salt_cluster().await, broker.access().salt_cluster()),
        (Answer::SaltCluster(lost), Some(lost))
    );

    assert_eq!(
        broker.access().answer(add(lost, "alice", "sesame")).await,
        Ok(Answer::Done),
        "a repeated restore"
    );

    let exists = BrokerError::UserExists { name: "alice".to_owned() };
    assert_eq!(broker.access().answer(add(lost, "alice", "another")).await, Err(exists));
    assert!(broker.access().scram_keys("alice", ScramHash::Sha256).unwrap().matches_password("sesame"));

    let other = BrokerError::OtherSalt { name: "bob".to_owned(), found: CLUSTER_ID, expected: lost };
    assert_eq!(broker.access().answer(add(CLUSTER_ID, "bob", "x")).await, Err(other));
    // Two requests at the same time both pass the check of the broker.
    let keys = scram::user_keys(CLUSTER_ID, "bob", "x");
    let raced = MetaCommand::ChangeAccess(AccessChange::SetUser { name: "bob".to_owned(), keys });
    let outcome = Catalogue::clone(&node.handle().catalogue()).apply(raced);
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

/// Kafka's tools choose a random salt, which may have the length of ours.
#[tokio::test]
async fn a_user_with_the_salt_of_another_program_is_restored_and_decides_no_salts() {
    let (_node, broker) = TestNode::start_with_broker().await;
    let keys = scram::ScramKeys::derive(ScramHash::Sha256, "sesame", &[7; 32], 4096.try_into().unwrap());
    let keys = Box::new(tidelog_messages::access::UserKeys { sha256: Some(keys.into()), sha512: None });
    change_access(&broker, AccessRequest::AddUser { name: "alice".to_owned(), keys }).await;
    assert_eq!(broker.access().answer(AccessRequest::SaltCluster).await, Ok(Answer::SaltCluster(CLUSTER_ID)));

    let keys = Box::new(scram::user_keys(CLUSTER_ID, "bob", "x"));
    assert_eq!(
        broker.access().answer(AccessRequest::SetUser { name: "bob".to_owned(), keys }).await,
        Ok(Answer::Done)
    );
    assert_eq!(broker.access().salt_cluster(), Some(CLUSTER_ID));
    assert_eq!(broker.access().mechanisms().await.unwrap()["alice"], [(ScramHash::Sha256, 4096)]);
}

/// Story: a node was down while a permission was withdrawn and a password changed. After its start it
/// knew only its last checkpoint, and accepted both until it had heard of the others.
#[tokio::test]
async fn a_restarted_node_allows_nothing_until_it_knows_the_newest_rules() {
    let (mut node, own) = TestNode::start_with_broker().await;
    let keys = Box::new(scram::user_keys(CLUSTER_ID, "alice", "sesame"));
    change_access(&own, AccessRequest::SetUser { name: "alice".to_owned(), keys }).await;
    change_access(&own, AccessRequest::Allow(acl("user:alice", "read", "channel:orders"))).await;

    let check = |own: &Arc<Broker>| {
        own.serve_as(Principal::User("alice".to_owned())).check(
            Operation::Read,
            ResourceKind::Channel,
            "orders",
        )
    };

    assert_eq!((check(&own), own.is_cut_off()), (Ok(()), false));
    drop(own);
    node.restart_without_leader().await;

    let own = node.broker(LIMITS);
    let known = node.handle().catalogue();
    assert!(known.user("alice").is_some() && known.acls().len() == 1, "as in the last checkpoint");
    assert!(matches!(check(&own), Err(BrokerError::NotReady { .. })), "{:?}", check(&own));
    assert!(own.is_cut_off());
    assert_eq!(own.access().scram_keys("alice", ScramHash::Sha256), None);
}

/// Story: a fetch that waited for records returned them, although the permission was withdrawn meanwhile.
#[tokio::test]
async fn a_waiting_fetch_returns_nothing_after_its_permission_is_withdrawn() {
    let (_node, own, log) = node_with_channel("orders").await;
    let rule = || acl("user:alice", "read", "channel:orders");
    change_access(&own, AccessRequest::Allow(rule())).await;

    let alice = own.serve_as(Principal::User("alice".to_owned()));
    let one = waiting(&alice, fetch(log, 0)).await;
    let many = tokio::spawn(async move {
        let limits = FetchLimits { bytes_min: 1, bytes_max: 1 << 20, wait: Duration::from_secs(30) };
        let requests = [LogFetch {
            log,
            offset: Offset(0),
            bytes_max: 1 << 20,
            any_replica: false,
            isolation: Default::default(),
        }];
        alice.records().fetch_many(&requests, limits, &mut CountingBudget::default()).await.remove(0)
    });

    tokio::task::yield_now().await;
    change_access(&own, AccessRequest::Withdraw(rule())).await;
    own.records().produce(log, batch_of(&["secret"])).await.unwrap();
    for fetched in [one.await.unwrap(), many.await.unwrap()] {
        assert!(matches!(fetched, Err(BrokerError::Denied { .. })), "{fetched:?}");
    }
}

/// Story: a client without permissions could count the channels, because the errors of existing, deleted
/// and missing ones differed.
#[tokio::test]
async fn a_client_without_permissions_cannot_tell_channels_apart() {
    let (_node, own, deleted) = node_with_channel("orders").await;
    own.channels().delete_channel("orders", None).await.unwrap();
    channel(&own, "orders").await;

    let eve = own.serve_as(Principal::User("eve".to_owned()));
    for generation in 0..5 {
        let log = LogId { generation: Generation(generation), partition: Partition(0) };
        let error = fetched(&eve, fetch(log, 0)).await.unwrap_err().to_string();
        let expected = format!("E2270 user:eve has no permission to read {log:#};");
        assert!(error.starts_with(&expected), "{error}");
    }

    change_access(&own, AccessRequest::Allow(acl("user:eve", "read", "channel:orders"))).await;
    let error = fetched(&eve, fetch(deleted, 0)).await.unwrap_err();
    assert!(!matches!(error, BrokerError::Denied { .. }), "{error}");
}
