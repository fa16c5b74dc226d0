//! The end of a connection at the source: the Kafka handlers that ship, and the faults around them.
//!
//! | a fault | how it reaches the mirror |
//! |---|---|
//! | the source refuses or evicts a fetch session | the handlers get a request without a session, or with a wrong id |
//! | a batch is forged, cut or damaged | the response of the handlers is changed |
//!
//! Not here: what Kafka does differently (`as_kafka`), and faults of the network (`super`).

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_broker::{Broker, ChannelRef};
use tidelog_kafka::direct::{DirectConnection, DirectListener};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    self, DescribeAclsResponse, ErrorCode, FetchRequest, FetchResponse, PartitionData, Request, Response,
};
use tidelog_messages::protocol::TokenLogin;
use tidelog_server::session::{Clients, ConnectionLimits, Login, RequestMemory};
use tidelog_wire::ids::{ChannelUuid, LogId};

use super::as_kafka::FetchedPartitions;
use super::kafka_log::placed;
use super::{Product, USER, without_size};
use crate::cluster::{Cluster, Server};
use crate::contents::batches_of;
use crate::journal::CoverageEvent;
use crate::ledger::foreign_batch;

/// The session epochs of a fetch that wants no session, and of one that opens a session.
pub(super) const NO_SESSION: i32 = -1;
const NEW_SESSION: i32 = 0;
/// No session has this id.
const UNKNOWN_SESSION_ID: i32 = -1;

/// No run reaches these limits.
const LIMITS: ConnectionLimits = ConnectionLimits {
    connections: 10_000,
    requests: 1,
    bytes: 32 << 20,
    all_answer_bytes: 256 << 20,
    stall: Duration::MAX,
    hello: Duration::MAX,
    answer_bytes_per_second_min: 1,
};

/// Creates the Kafka front-end of a process.
pub(crate) fn front_end(broker: &Arc<Broker>) -> DirectListener {
    let requests = RequestMemory::new(broker, LIMITS.bytes);
    DirectListener::new(Clients::new(broker, "Kafka", LIMITS, requests))
}

/// The end of a connection at the source.
pub(super) struct Listener {
    pub(super) cluster: Arc<Cluster>,
    /// It may do everything. Only the handlers check the permissions of the mirror.
    pub(super) broker: Arc<Broker>,
    /// The partitions of the fetch session, if the cluster stands for Kafka.
    pub(super) fetching: Mutex<FetchedPartitions>,
    handlers: DirectConnection,
}

impl Listener {
    /// Connects the user of mirrors. `None` if the node refuses that.
    pub(super) fn accept(cluster: Arc<Cluster>, server: &Server) -> Option<Self> {
        // This kind of login needs no stored password, and no clock.
        let token = TokenLogin { user: USER.to_owned(), roles: BTreeSet::new(), valid_ms: u64::MAX };
        let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let handlers = server.kafka.connect(Login::RenewedToken(token), from).ok()?;
        Some(Self { cluster, broker: Arc::clone(&server.broker), fetching: Mutex::default(), handlers })
    }

    fn is_kafka(&self) -> bool {
        self.cluster.shape.product != Product::Tidelog
    }

    /// `None` ends the connection.
    pub(super) async fn answer(&self, version: i16, mut request: Request) -> Option<Response> {
        if let Request::Fetch(fetch) = &mut request {
            self.disturb_session(fetch);
        }

        let mut response = match self.is_kafka() {
            true => self.answer_as_kafka(version, request).await?,
            false => self.ask_handlers(version, &request).await?,
        };
        if let Response::Fetch(fetched) = &mut response {
            self.spoil_all(fetched);
        }
        if let Response::DescribeAcls(rules) = &mut response {
            hide_rules_of_mirrors(rules);
        }
        Some(response)
    }

    /// The response of the handlers. `None` if they close the connection.
    pub(super) async fn ask_handlers(&self, version: i16, request: &Request) -> Option<Response> {
        let frame = without_size(kafka::encode_request(version, 0, Some(kafka::MIRROR_CLIENT_ID), request));
        let frame = self.handlers.answer(frame).await.ok()??;
        let decoded = kafka::decode_response(request.api(), version, frame);
        assert!(decoded.is_ok(), "a node sends only valid responses: {decoded:?}");
        decoded.ok().map(|(_, response)| response)
    }

    /// The log of a partition. New versions of a request have no name of the topic, but its id.
    pub(super) fn log_of(&self, topic: &str, id: ChannelUuid, partition: i32) -> Option<LogId> {
        let channel = if topic.is_empty() { ChannelRef::Uuid(id) } else { ChannelRef::Name(topic) };
        self.broker.channels().find_log(channel, partition, Operation::Describe).ok()
    }

    /// An unreliable source evicts some sessions, and refuses to open others.
    fn disturb_session(&self, request: &mut FetchRequest) {
        if !self.cluster.behaviour().fails(30) {
            return;
        }
        match request.session_epoch {
            NO_SESSION | NEW_SESSION => request.session_epoch = NO_SESSION,
            _ => request.session_id = UNKNOWN_SESSION_ID,
        }
    }

    fn spoil_all(&self, response: &mut FetchResponse) {
        for topic in &mut response.responses {
            for data in &mut topic.partitions {
                self.trace(data);
                if let Some(log) = self.log_of(&topic.topic, topic.topic_id, data.partition_index) {
                    self.spoil(log, &mut data.records.0);
                }
            }
        }
    }

    fn trace(&self, data: &PartitionData) {
        let PartitionData { partition_index, error_code, diverging_epoch, .. } = data;
        if *error_code != ErrorCode::NONE || diverging_epoch.epoch >= 0 {
            let line = format!("fetch of partition {partition_index}: {error_code}, {diverging_epoch:?}");
            self.cluster.journal.say(&line);
        }
    }

    /// Forges, cuts or damages batches on their way.
    fn spoil(&self, log: LogId, parts: &mut Vec<Bytes>) {
        let mut behaviour = self.cluster.behaviour();
        if let Some((_, base)) = behaviour.forged.filter(|(forged, _)| *forged == log) {
            let forged =
                batches_of(parts).into_iter().filter_map(|batch| match batch.header().base_offset == base {
                    true => placed(&foreign_batch(batch.count())?, base, batch.header().leader_epoch),
                    false => Some(batch),
                });
            *parts = forged.map(|batch| batch.bytes().clone()).collect();
        }

        let may_cut = self.is_kafka() && parts.len() > 1;
        let Some(last) = parts.last_mut() else { return };
        if may_cut && behaviour.fails(3) {
            last.truncate(behaviour.chance.pick(&[1, 11, 12, 17, 60, last.len() - 1]).unwrap_or(1));
            self.cluster.journal.note(CoverageEvent::CutBatch, &log);
        } else if std::mem::take(&mut behaviour.damages_once) {
            let mut bytes = last.to_vec();
            bytes.last_mut().into_iter().for_each(|byte| *byte ^= 1);
            *last = bytes.into();
            self.cluster.journal.note(CoverageEvent::DamagedBatch, &log);
        }
    }
}

/// Hides the rules of the user of mirrors. Faults change those in one cluster, and no copy may carry that to the other one.
fn hide_rules_of_mirrors(rules: &mut DescribeAclsResponse) {
    let hidden = format!("User:{USER}");
    for resource in &mut rules.resources {
        resource.acls.retain(|acl| acl.principal != hidden);
    }
    rules.resources.retain(|resource| !resource.acls.is_empty());
}
