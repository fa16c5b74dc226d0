//! Who is connected to a cluster, and who reads a channel.
//!
//! A list never looks complete when it is not: each answer says what it lacks. Clients choose most of the texts, so
//! escape them before you show them.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{NodeId, Partition, TimestampMs};

use crate::enum_table::enum_table;

/// Most connections, and most readers, in one answer.
pub const CLIENTS_LISTED_MAX: usize = 1_000;
/// Most readers that a summary names.
const NAMED_MAX: usize = 5;

/// Which connections to list. They must match all parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ConnectionFilter {
    /// Only those to this node.
    pub node: Option<NodeId>,
    /// Only those of this principal, such as `user:alice`.
    pub principal: Option<String>,
    /// Only those whose protocol, principal, address, client id or software contains this text, in any case.
    pub text: Option<String>,
}

/// Open connections of clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ConnectionList {
    /// The oldest first; at most 1,000.
    pub connections: Vec<ClientConnection>,
    /// Their number, with those that the list has no space for.
    pub total: u64,
    /// The nodes that have not answered. Their connections are unknown.
    pub unanswered: Vec<NodeId>,
}

/// An open connection of a client.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClientConnection {
    /// The node that it leads to.
    pub node: NodeId,
    /// What the client speaks.
    pub protocol: ClientProtocol,
    /// Who the client is, such as `user:alice`.
    pub principal: String,
    /// Where it comes from.
    pub address: String,
    /// The `client.id` of a Kafka client. Empty if there is none.
    pub client_id: String,
    /// What the client says about its program. May be empty.
    pub software: String,
    /// When it was opened.
    pub since: TimestampMs,
}

enum_table! {
    /// The protocol of a connection. Add new variants at the end only.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum ClientProtocol {
        /// Kafka's protocol.
        Kafka => "kafka",
        /// The native protocol.
        Native => "native",
        /// The API or the console.
        Http => "http",
    }

    /// The name for people, and in JSON.
    pub const fn name(self);
}

/// Who reads a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChannelReaders {
    /// The groups and cursors, by kind and name; at most 1,000.
    pub readers: Vec<Reader>,
    /// The number of open connections that have fetched from the channel lately, with or without a group.
    pub fetching: u64,
    /// The oldest 1,000 of them. Empty without the permission to describe the cluster.
    pub clients: Vec<ClientConnection>,
    /// Why there may be further readers, for people. Empty if there are none.
    pub unknown: Vec<String>,
}

/// A group or a cursor that has a position in a channel.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Reader {
    /// What it is.
    pub kind: ReaderKind,
    /// Its name.
    pub name: String,
    /// The Kafka clients in the group. `None` for a cursor, and if that is unknown.
    pub members: Option<u32>,
    /// Its unread or unfinished records in this channel. `None` if that is unknown.
    pub lag: Option<u64>,
}

enum_table! {
    /// What keeps a position in a channel. Add new variants at the end only.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum ReaderKind {
        /// Consumers that commit offsets.
        ConsumerGroup => "consumer group",
        /// Workers that acknowledge single records.
        ShareGroup => "share group",
        /// The cursors of one name, in any partitions.
        Cursor => "cursor",
    }

    /// The name for people.
    pub const fn name(self);
}

/// What only one node knows about the readers of a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeReaders {
    /// The partitions that it leads.
    pub led: Vec<Partition>,
    /// Their cursors with the sums of their lags, by name; at most one more than [`CLIENTS_LISTED_MAX`].
    pub cursors: Vec<(String, u64)>,
    /// The subscribed share groups that it coordinates, with the numbers of their members.
    pub members: Vec<(String, u32)>,
    /// Its connections that fetch from the channel.
    pub fetching: ConnectionList,
    /// Whether another connection fetches from more channels than the node notes.
    pub has_untracked: bool,
}

impl ChannelReaders {
    /// One line for people, without control characters. It is `none` only if nothing is unknown.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut parts: Vec<String> = self.readers.iter().take(NAMED_MAX).map(Reader::summary).collect();
        if self.readers.len() > NAMED_MAX {
            parts.push(format!("{} more", self.readers.len() - NAMED_MAX));
        }
        if self.fetching > 0 {
            parts.push(counted(self.fetching, "fetching connection"));
        }

        let known = parts.join(", ");
        let reasons = self.unknown.join(", and ");
        match (known.is_empty(), reasons.is_empty()) {
            (true, true) => "none".to_owned(),
            (true, false) => format!("unknown, because {reasons}"),
            (false, true) => known,
            (false, false) => format!("{known}; there may be more, because {reasons}"),
        }
    }
}

impl Reader {
    fn summary(&self) -> String {
        let members = self.members.map(|count| counted(count.into(), "member") + ", ").unwrap_or_default();
        let lag = self.lag.map_or_else(|| "unknown".to_owned(), |lag| lag.to_string());
        format!("{} `{}` ({members}lag {lag})", self.kind.name(), self.name.escape_debug())
    }
}

fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
