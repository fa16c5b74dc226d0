//! Reads the consumer groups and share groups of a source: their names, whether they have members, and their
//! offsets.
//!
//! The mirror removes a copied offset that the source no longer has. So if the offsets of a consumer group or
//! share group cannot be read, the result must be an error, and never an empty list.

use std::collections::BTreeMap;

use tidelog_messages::kafka::{
    ApiKey, DescribeGroupsRequest, DescribeShareGroupOffsetsRequest, ErrorCode, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponseTopic, ShareOffsetsGroup,
};
use tidelog_messages::protocol::MirrorSpec;
use tidelog_state::cluster::events::quoted;

use crate::source::{Client, Metadata, SourceError, TopicPartition};

/// Most groups in one request for offsets.
const GROUPS_PER_REQUEST: usize = 50;
/// Kafka's offset for "none". Other negative numbers mean something to the clients that commit them.
const NO_OFFSET: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Consumer,
    Share,
}

/// What messages call a group of this kind.
pub(crate) const fn kind_name(is_share: bool) -> &'static str {
    if is_share { "share group" } else { "consumer group" }
}

/// A consumer group or share group of the source.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The address of its coordinator.
    pub(super) address: String,
    /// Empty if no list has told it.
    pub(super) state: String,
    /// Whether its members use `group.protocol=streams`.
    pub(crate) is_streams: bool,
}

/// A committed offset, or the first unfinished offset of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) offset: i64,
    pub(crate) metadata: String,
}

/// The offsets of one consumer group or share group, each with its own error.
pub(crate) type Offsets = Vec<(TopicPartition, Result<Position, ErrorCode>)>;

/// The matching consumer groups and share groups, and how to ask for their offsets.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) groups: Vec<Group>,
    /// A source without a list of groups may not list the offsets of a group either. It is asked for these partitions.
    partitions: Option<Vec<OffsetFetchRequestTopic>>,
}

impl Group {
    /// A consumer group that no list has.
    pub(super) async fn unlisted(client: &Client, name: &str) -> Result<Self, SourceError> {
        let address = client.coordinator(name).await?;
        Ok(Self {
            name: name.to_owned(),
            kind: Kind::Consumer,
            address,
            state: String::new(),
            is_streams: false,
        })
    }

    /// `false` also if the source cannot tell, which the plan says.
    pub(super) async fn has_members(&self, client: &Client) -> Result<bool, SourceError> {
        let is_active = |state: &str| !["Empty", "Dead"].iter().any(|idle| idle.eq_ignore_ascii_case(state));
        if !self.state.is_empty() {
            return Ok(is_active(&self.state));
        }

        let api = ApiKey::DescribeGroups;
        let subject = self.subject();
        let request = DescribeGroupsRequest { groups: vec![self.name.clone()], ..Default::default() };
        let answer = match client.ask(Some(&self.address), request).await {
            Err(SourceError::Unsupported { .. }) => return Ok(false),
            answer => answer?,
        };
        let found = answer.groups.iter().find(|group| group.group_id == self.name);
        let found = found.ok_or_else(|| client.unanswered(api, &subject))?;
        client.check(api, &subject, found.error_code)?;
        Ok(is_active(&found.group_state))
    }

    pub(super) fn subject(&self) -> String {
        format!("{} {}", kind_name(self.kind == Kind::Share), quoted(&self.name))
    }

    fn check(&self, client: &Client, api: ApiKey, code: ErrorCode) -> Result<(), SourceError> {
        if code == ErrorCode::GROUP_ID_NOT_FOUND { Ok(()) } else { client.check(api, &self.subject(), code) }
    }

    async fn queue_starts(&self, client: &Client) -> Result<Offsets, SourceError> {
        let api = ApiKey::DescribeShareGroupOffsets;
        let groups = vec![ShareOffsetsGroup { group_id: self.name.clone(), topics: None }];
        let answer = client.ask(Some(&self.address), DescribeShareGroupOffsetsRequest { groups }).await?;
        let found = answer.groups.into_iter().find(|group| group.group_id == self.name);
        let found = found.ok_or_else(|| client.unanswered(api, &self.subject()))?;
        self.check(client, api, found.error_code)?;

        let mut offsets = Offsets::new();
        for topic in found.topics {
            for one in topic.partitions {
                let key = (topic.topic_name.clone(), one.partition_index);
                offsets.extend(position(one.error_code, one.start_offset, None).map(|found| (key, found)));
            }
        }
        Ok(offsets)
    }
}

impl Listing {
    /// Lists the matching groups. Of a source without such a list, it has those that a pattern names in full.
    pub(crate) async fn read(
        client: &Client,
        metadata: &Metadata,
        spec: &MirrorSpec,
    ) -> Result<Self, SourceError> {
        let mut listing = Self::default();
        if spec.groups.is_empty() {
            return Ok(listing);
        }

        match client.groups(metadata).await {
            Ok(all) => {
                for (name, (address, group)) in all.into_iter().filter(|(name, _)| spec.has_group(name)) {
                    let is_share =
                        group.protocol_type == "share" || group.group_type.eq_ignore_ascii_case("share");
                    let kind = if is_share { Kind::Share } else { Kind::Consumer };
                    let is_streams =
                        group.protocol_type == "streams" || group.group_type.eq_ignore_ascii_case("streams");
                    listing.groups.push(Group { name, kind, address, state: group.group_state, is_streams });
                }
            }
            Err(SourceError::Unsupported { .. }) => {
                for name in &spec.groups {
                    if !name.contains('*') {
                        listing.groups.push(Group::unlisted(client, name).await?);
                    }
                }

                let topics = metadata.topics.iter().filter(|(name, _)| spec.has_topic(name));
                let topics = topics.map(|(name, topic)| OffsetFetchRequestTopic {
                    name: name.clone(),
                    partition_indexes: topic.partitions.iter().map(|one| one.partition_index).collect(),
                });
                listing.partitions = Some(topics.collect());
            }
            Err(error) => return Err(error),
        }
        Ok(listing)
    }

    /// The offsets of each group.
    pub(crate) async fn offsets(
        &self,
        client: &Client,
        require_stable: bool,
    ) -> Vec<(&Group, Result<Offsets, SourceError>)> {
        let mut by_broker: BTreeMap<(&str, Kind), Vec<&Group>> = BTreeMap::new();
        for group in &self.groups {
            by_broker.entry((&group.address, group.kind)).or_default().push(group);
        }

        let mut all = Vec::new();
        for ((address, kind), groups) in by_broker {
            let version = client.version(Some(address), ApiKey::OffsetFetch).await;
            let takes_many = kind == Kind::Consumer && matches!(version, Ok(Some(8..)));
            // A broker that does not answer would cost a timeout for each request.
            let mut failure = version.err();
            for part in groups.chunks(if takes_many { GROUPS_PER_REQUEST } else { 1 }) {
                let found = match (&failure, part) {
                    (Some(error), _) => Err(error.clone()),
                    (None, [one]) if kind == Kind::Share => {
                        one.queue_starts(client).await.map(|all| vec![Ok(all)])
                    }
                    (None, _) => self.commits(client, part, require_stable).await,
                };
                failure = found.as_ref().err().filter(|error| error.refusal().is_none()).cloned();
                all.extend(
                    part.iter().copied().zip(found.unwrap_or_else(|error| vec![Err(error); part.len()])),
                );
            }
        }
        all
    }

    /// One request for groups of one coordinator.
    async fn commits(
        &self,
        client: &Client,
        groups: &[&Group],
        require_stable: bool,
    ) -> Result<Vec<Result<Offsets, SourceError>>, SourceError> {
        let (api, Some(first)) = (ApiKey::OffsetFetch, groups.first()) else { return Ok(Vec::new()) };
        let group_id = first.name.clone();
        let topics = self.partitions.clone();
        let mut request = OffsetFetchRequest { group_id, topics, groups: Vec::new(), require_stable };
        for group in groups {
            let group_id = group.name.clone();
            let topics = self.partitions.clone();
            request.groups.push(OffsetFetchRequestGroup { group_id, topics, ..Default::default() });
        }

        let answer = client.ask(Some(&first.address), request).await?;
        let of = |group: &&Group| {
            let (code, topics) = match answer.groups.iter().find(|one| one.group_id == group.name) {
                Some(one) => (one.error_code, &one.topics),
                None if answer.groups.is_empty() && groups.len() == 1 => (answer.error_code, &answer.topics),
                None => return Err(client.unanswered(api, &group.subject())),
            };
            group.check(client, api, code).map(|()| commits_in(topics))
        };
        Ok(groups.iter().map(of).collect())
    }
}

fn commits_in(topics: &[OffsetFetchResponseTopic]) -> Offsets {
    let mut offsets = Offsets::new();
    for topic in topics {
        for one in &topic.partitions {
            let found = position(one.error_code, one.committed_offset, one.metadata.clone());
            offsets.extend(found.map(|found| ((topic.name.clone(), one.partition_index), found)));
        }
    }
    offsets
}

fn position(code: ErrorCode, offset: i64, metadata: Option<String>) -> Option<Result<Position, ErrorCode>> {
    if code != ErrorCode::NONE {
        return Some(Err(code));
    }
    (offset != NO_OFFSET).then(|| Ok(Position { offset, metadata: metadata.unwrap_or_default() }))
}
