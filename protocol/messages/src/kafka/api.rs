//! The APIs that a node serves, with their versions.

use std::ops::RangeInclusive;

use super::error::DecodeError;
use super::error_code::ErrorCode;
use super::field::Field;
use super::messages::*;
use super::reader::Reader;
use super::writer::Writer;

/// First flexible version of an API that has none.
const NEVER: i16 = i16::MAX;

/// Declares an enum with one message of each API.
macro_rules! message_enum {
    ($name:ident $doc:literal $($key:literal $api:ident $message:ident)+) => {
        #[doc = $doc]
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = concat!(stringify!($name), " of API ", $key, ".")] $api($message),)+
        }

        impl $name {
            /// The API of the message.
            #[must_use]
            pub const fn api(&self) -> ApiKey {
                match self {
                    $(Self::$api(_) => ApiKey::$api,)+
                }
            }

            pub(super) fn read(api: ApiKey, from: &mut Reader, version: i16) -> Result<Self, DecodeError> {
                match api {
                    $(ApiKey::$api => Field::read(from, version).map(Self::$api),)+
                }
            }

            pub(super) fn write(&self, to: &mut Writer, version: i16) {
                match self {
                    $(Self::$api(message) => message.write(to, version),)+
                }
            }
        }
    };
}

macro_rules! apis {
    ($($key:literal $api:ident $request:ident $response:ident $first:literal..=$last:literal $flexible:expr;)+) => {
        /// An API, that is, a kind of request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ApiKey {
            $(#[doc = concat!("API ", $key, ".")] $api,)+
        }

        impl ApiKey {
            /// All APIs, ordered by number.
            pub const ALL: &[Self] = &[$(Self::$api),+];

            /// The API with this number, if the node serves it.
            #[must_use]
            pub const fn from_number(number: i16) -> Option<Self> {
                match number {
                    $($key => Some(Self::$api),)+
                    _ => None,
                }
            }

            /// Number of the API.
            #[must_use]
            pub const fn number(self) -> i16 {
                match self {
                    $(Self::$api => $key,)+
                }
            }

            /// Its name in Kafka's protocol.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$api => stringify!($api),)+
                }
            }

            /// The versions that the node decodes.
            #[must_use]
            pub const fn versions(self) -> RangeInclusive<i16> {
                match self {
                    $(Self::$api => $first..=$last,)+
                }
            }

            /// Whether the version has compact lengths and tagged fields.
            pub(super) const fn is_flexible(self, version: i16) -> bool {
                match self {
                    $(Self::$api => version >= $flexible,)+
                }
            }
        }

        message_enum!(Request "A decoded request." $($key $api $request)+);
        message_enum!(Response "A response to encode." $($key $api $response)+);

        #[cfg(test)]
        pub(super) fn compare_all_with_kafka_protocol() {
            use kafka_protocol::messages as theirs;

            use super::tests::compare;
            $(
                compare::<$request, theirs::$request>(ApiKey::$api, |flexible| 1 + i16::from(flexible));
                compare::<$response, theirs::$response>(ApiKey::$api, |flexible| {
                    i16::from(flexible && ApiKey::$api != ApiKey::ApiVersions)
                });
            )+
        }
    };
}

// Number, API, request, response, decoded versions, first flexible version.
apis! {
    0 Produce ProduceRequest ProduceResponse 3..=13 9;
    1 Fetch FetchRequest FetchResponse 4..=18 12;
    2 ListOffsets ListOffsetsRequest ListOffsetsResponse 1..=10 6;
    3 Metadata MetadataRequest MetadataResponse 0..=13 9;
    8 OffsetCommit OffsetCommitRequest OffsetCommitResponse 2..=9 8;
    9 OffsetFetch OffsetFetchRequest OffsetFetchResponse 1..=9 6;
    10 FindCoordinator FindCoordinatorRequest FindCoordinatorResponse 0..=6 3;
    11 JoinGroup JoinGroupRequest JoinGroupResponse 0..=9 6;
    12 Heartbeat HeartbeatRequest HeartbeatResponse 0..=4 4;
    13 LeaveGroup LeaveGroupRequest LeaveGroupResponse 0..=5 4;
    14 SyncGroup SyncGroupRequest SyncGroupResponse 0..=5 4;
    15 DescribeGroups DescribeGroupsRequest DescribeGroupsResponse 0..=6 5;
    16 ListGroups ListGroupsRequest ListGroupsResponse 0..=5 3;
    17 SaslHandshake SaslHandshakeRequest SaslHandshakeResponse 0..=1 NEVER;
    18 ApiVersions ApiVersionsRequest ApiVersionsResponse 0..=4 3;
    19 CreateTopics CreateTopicsRequest CreateTopicsResponse 2..=7 5;
    20 DeleteTopics DeleteTopicsRequest DeleteTopicsResponse 1..=6 4;
    21 DeleteRecords DeleteRecordsRequest DeleteRecordsResponse 0..=2 2;
    22 InitProducerId InitProducerIdRequest InitProducerIdResponse 0..=5 2;
    23 OffsetForLeaderEpoch OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse 2..=4 4;
    24 AddPartitionsToTxn AddPartitionsToTxnRequest AddPartitionsToTxnResponse 0..=3 3;
    25 AddOffsetsToTxn AddOffsetsToTxnRequest AddOffsetsToTxnResponse 0..=4 3;
    26 EndTxn EndTxnRequest EndTxnResponse 0..=5 3;
    28 TxnOffsetCommit TxnOffsetCommitRequest TxnOffsetCommitResponse 0..=5 3;
    29 DescribeAcls DescribeAclsRequest DescribeAclsResponse 1..=3 2;
    30 CreateAcls CreateAclsRequest CreateAclsResponse 1..=3 2;
    31 DeleteAcls DeleteAclsRequest DeleteAclsResponse 1..=3 2;
    32 DescribeConfigs DescribeConfigsRequest DescribeConfigsResponse 1..=4 4;
    33 AlterConfigs AlterConfigsRequest AlterConfigsResponse 0..=2 2;
    35 DescribeLogDirs DescribeLogDirsRequest DescribeLogDirsResponse 1..=4 2;
    36 SaslAuthenticate SaslAuthenticateRequest SaslAuthenticateResponse 0..=2 2;
    37 CreatePartitions CreatePartitionsRequest CreatePartitionsResponse 0..=3 2;
    42 DeleteGroups DeleteGroupsRequest DeleteGroupsResponse 0..=2 2;
    43 ElectLeaders ElectLeadersRequest ElectLeadersResponse 0..=2 2;
    44 IncrementalAlterConfigs IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse 0..=1 1;
    45 AlterPartitionReassignments AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse 0..=1 0;
    46 ListPartitionReassignments ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse 0..=0 0;
    47 OffsetDelete OffsetDeleteRequest OffsetDeleteResponse 0..=0 NEVER;
    48 DescribeClientQuotas DescribeClientQuotasRequest DescribeClientQuotasResponse 0..=1 1;
    49 AlterClientQuotas AlterClientQuotasRequest AlterClientQuotasResponse 0..=1 1;
    50 DescribeUserScramCredentials DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse 0..=0 0;
    51 AlterUserScramCredentials AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse 0..=0 0;
    55 DescribeQuorum DescribeQuorumRequest DescribeQuorumResponse 0..=2 0;
    60 DescribeCluster DescribeClusterRequest DescribeClusterResponse 0..=2 0;
    61 DescribeProducers DescribeProducersRequest DescribeProducersResponse 0..=0 0;
    65 DescribeTransactions DescribeTransactionsRequest DescribeTransactionsResponse 0..=0 0;
    66 ListTransactions ListTransactionsRequest ListTransactionsResponse 0..=2 0;
    68 ConsumerGroupHeartbeat ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse 0..=1 0;
    69 ConsumerGroupDescribe ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse 0..=1 0;
    74 ListConfigResources ListConfigResourcesRequest ListConfigResourcesResponse 0..=1 0;
    75 DescribeTopicPartitions DescribeTopicPartitionsRequest DescribeTopicPartitionsResponse 0..=0 0;
    76 ShareGroupHeartbeat ShareGroupHeartbeatRequest ShareGroupHeartbeatResponse 1..=1 0;
    77 ShareGroupDescribe ShareGroupDescribeRequest ShareGroupDescribeResponse 1..=1 0;
    78 ShareFetch ShareFetchRequest ShareFetchResponse 1..=2 0;
    79 ShareAcknowledge ShareAcknowledgeRequest ShareAcknowledgeResponse 1..=2 0;
    90 DescribeShareGroupOffsets DescribeShareGroupOffsetsRequest DescribeShareGroupOffsetsResponse 0..=1 0;
    91 AlterShareGroupOffsets AlterShareGroupOffsetsRequest AlterShareGroupOffsetsResponse 0..=0 0;
    92 DeleteShareGroupOffsets DeleteShareGroupOffsetsRequest DeleteShareGroupOffsetsResponse 0..=0 0;
}

impl ApiKey {
    /// The versions in which our own clients send requests.
    #[must_use]
    pub fn client_versions(self) -> RangeInclusive<i16> {
        let (first, last) = self.versions().into_inner();
        // An older `Metadata` may create the topic that it asks for. A newer `Produce` needs the topic's id.
        // After an older `SaslHandshake`, the messages of the login have no Kafka frames. An older
        // `OffsetFetch` cannot ask for all topics.
        let narrowed = [
            (Self::Metadata, 4..=last),
            (Self::Produce, first..=12),
            (Self::SaslHandshake, 1..=last),
            (Self::OffsetFetch, 2..=last),
        ];
        narrowed.into_iter().find(|(api, _)| *api == self).map_or(first..=last, |(_, versions)| versions)
    }

    /// The highest of [`Self::client_versions`] that a broker has `offered`.
    #[must_use]
    pub fn client_version(self, offered: &[ApiVersion]) -> Option<i16> {
        let (first, last) = self.client_versions().into_inner();
        let offered = offered.iter().find(|offered| offered.api_key == self.number())?;
        (offered.min_version <= last && first <= offered.max_version).then(|| offered.max_version.min(last))
    }
}

/// The APIs to advertise, ordered by number.
///
/// Produce is advertised from version 0 on, although the node decodes only 3 and later. librdkafka
/// before 2.11.1 takes a higher minimum for a sign that the node knows no compression, and sends
/// everything uncompressed.
#[must_use]
pub fn supported() -> Vec<ApiVersion> {
    ApiKey::ALL
        .iter()
        .map(|api| ApiVersion {
            api_key: api.number(),
            min_version: if *api == ApiKey::Produce { 0 } else { *api.versions().start() },
            max_version: *api.versions().end(),
        })
        .collect()
}

/// The answer to an `ApiVersions` request of the given version: all supported APIs. If the node does
/// not support the version, the answer also has the error
/// [`UNSUPPORTED_VERSION`](ErrorCode::UNSUPPORTED_VERSION), and the client continues with one that
/// the answer lists.
#[must_use]
pub fn api_versions_response(version: i16) -> ApiVersionsResponse {
    let known = ApiKey::ApiVersions.versions().contains(&version);
    ApiVersionsResponse {
        error_code: if known { ErrorCode::NONE } else { ErrorCode::UNSUPPORTED_VERSION },
        api_keys: supported(),
        ..Default::default()
    }
}
