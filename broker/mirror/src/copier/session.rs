//! The client's side of a Kafka fetch session (KIP-227).
//!
//! Without a session, each fetch request names all partitions, including thousands of idle partitions. Within
//! a session, a request names only the partitions that have changed.
//!
//! A source may refuse or forget a session at any time. The next request then names all partitions, and asks
//! for a new session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_messages::kafka::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic, PartitionData,
};
use tidelog_wire::ids::ChannelUuid;

/// The number of a subscription in its feed. A later one has a higher number.
pub(super) type Ticket = u64;

/// A partition of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) topic: Arc<str>,
    /// 0 if the source has no ids.
    pub(super) id: ChannelUuid,
    pub(super) partition: i32,
}

/// What a subscription wants from the next request. `None` leaves the session.
pub(super) type Change = (Ticket, Target, Option<FetchPartition>);

#[derive(Debug, Default)]
pub(super) struct Session {
    id: i32,
    /// The session epoch of the next request. 0 asks for a new session, and -1 for none.
    epoch: i32,
    members: BTreeMap<(Arc<str>, i32), Ticket>,
    /// A response has only the name of a topic, or only its id.
    names: BTreeMap<ChannelUuid, Arc<str>>,
    /// The first partition with records in the last response.
    served: Ticket,
}

impl Session {
    /// For one request beside the session of a connection.
    pub(super) fn none() -> Self {
        Self { epoch: -1, ..Self::default() }
    }

    /// Whether the next request must name all partitions.
    pub(super) const fn is_new(&self) -> bool {
        self.epoch <= 0
    }

    /// The next request, for `changes` in the order of their tickets. Also returns those that must wait for a later one.
    ///
    /// A partition leaves the session for one request between two subscriptions. Otherwise the source would not tell
    /// the second one its bounds.
    pub(super) fn request(&mut self, mut changes: Vec<Change>) -> (FetchRequest, Vec<(Ticket, Target)>) {
        let mut request =
            FetchRequest { session_id: self.id, session_epoch: self.epoch, ..FetchRequest::default() };
        if self.is_new() {
            self.members.clear();
            self.names.clear();
            // The first partitions can fill the response. Within a session, the source lets them take turns.
            let served = changes.partition_point(|(ticket, ..)| *ticket <= self.served);
            changes.rotate_left(served);
        }

        let mut left = BTreeSet::new();
        let mut postponed = Vec::new();
        for (ticket, target, wanted) in changes {
            let key = (Arc::clone(&target.topic), target.partition);
            let member = self.members.get(&key).copied();
            match wanted {
                Some(_) if left.contains(&key) || member.is_some_and(|other| other != ticket) => {
                    postponed.push((ticket, target));
                }
                Some(partition) => {
                    self.members.insert(key, ticket);
                    self.add(&mut request.topics, target, partition);
                }
                None if member == Some(ticket) => {
                    self.members.remove(&key);
                    left.insert(key);
                    let topic = target.topic.to_string();
                    let partitions = vec![target.partition];
                    request.forgotten_topics_data.push(ForgottenTopic {
                        topic,
                        topic_id: target.id,
                        partitions,
                    });
                }
                None => {}
            }
        }
        (request, postponed)
    }

    fn add(&mut self, topics: &mut Vec<FetchTopic>, target: Target, partition: FetchPartition) {
        match topics.last_mut().filter(|last| last.topic_id == target.id && *last.topic == *target.topic) {
            Some(last) => last.partitions.push(partition),
            None => {
                let topic = target.topic.to_string();
                topics.push(FetchTopic { topic, topic_id: target.id, partitions: vec![partition] });
                self.names.insert(target.id, target.topic);
            }
        }
    }

    /// Begins anew, after the source has refused a request of the session.
    pub(super) const fn reset(&mut self) {
        self.id = 0;
        self.epoch = 0;
    }

    /// The answers of a response without an error, in its order. At most one for each subscription.
    pub(super) fn answers(&mut self, response: FetchResponse) -> Vec<(Ticket, PartitionData)> {
        match response.session_id {
            ..=0 => self.reset(),
            id => (self.id, self.epoch) = (id, self.epoch.checked_add(1).unwrap_or(1)),
        }

        let mut answers = Vec::new();
        let mut answered = BTreeSet::new();
        for topic in response.responses {
            let name = match topic.topic_id {
                ChannelUuid(0) => Some(topic.topic.into()),
                id => self.names.get(&id).cloned(),
            };
            let Some(name) = name else { continue };
            for data in topic.partitions {
                let member = self.members.get(&(Arc::clone(&name), data.partition_index)).copied();
                answers.extend(member.filter(|ticket| answered.insert(*ticket)).map(|ticket| (ticket, data)));
            }
        }

        // Only the first partition with records may exceed the limits, so each must become the first one.
        let first = answers.iter().find(|(_, data)| !data.records.0.is_empty());
        self.served = first.map_or(self.served, |(ticket, _)| *ticket);
        answers
    }
}
