//! Error codes in Kafka's responses.

use std::fmt;

/// An error code of Kafka. [`NONE`](Self::NONE) means success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ErrorCode(pub i16);

macro_rules! error_codes {
    ($($code:literal $name:ident $meaning:literal)+) => {
        impl ErrorCode {
            $(
                #[doc = $meaning]
                pub const $name: Self = Self($code);
            )+

            /// Kafka's name of the code, if this release knows it.
            #[must_use]
            pub const fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($code => Some(stringify!($name)),)+
                    _ => None,
                }
            }
        }
    };
}

error_codes! {
    -1 UNKNOWN_SERVER_ERROR "An error without a code of its own."
    0 NONE "Success."
    1 OFFSET_OUT_OF_RANGE "The offset is before the log start or after the log end."
    2 CORRUPT_MESSAGE "The checksum of the batch is wrong."
    3 UNKNOWN_TOPIC_OR_PARTITION "No topic has this name, or it has fewer partitions."
    5 LEADER_NOT_AVAILABLE "The partition has no leader at the moment."
    6 NOT_LEADER_OR_FOLLOWER "Another node leads the partition. Nothing was appended."
    7 REQUEST_TIMED_OUT "The time is over. The change may still take effect."
    8 BROKER_NOT_AVAILABLE "The broker cannot serve the request at the moment."
    9 REPLICA_NOT_AVAILABLE "The node has no replica of the partition."
    10 MESSAGE_TOO_LARGE "The batch exceeds the limit of the topic."
    12 OFFSET_METADATA_TOO_LARGE "The text stored with an offset is too long."
    14 COORDINATOR_LOAD_IN_PROGRESS "The coordinator still reads the state of the group."
    15 COORDINATOR_NOT_AVAILABLE "The group has no coordinator at the moment."
    16 NOT_COORDINATOR "Another node coordinates the group."
    17 INVALID_TOPIC_EXCEPTION "The name of the topic is not allowed."
    18 RECORD_LIST_TOO_LARGE "The batch exceeds the size of a segment."
    19 NOT_ENOUGH_REPLICAS "Too few replicas are available. Nothing was appended."
    20 NOT_ENOUGH_REPLICAS_AFTER_APPEND "Too few replicas have the batch. It may still commit."
    21 INVALID_REQUIRED_ACKS "`acks` must be -1, 0 or 1."
    22 ILLEGAL_GENERATION "The group has a newer generation."
    23 INCONSISTENT_GROUP_PROTOCOL "The member shares no protocol with the group."
    24 INVALID_GROUP_ID "The id of the group is not allowed."
    25 UNKNOWN_MEMBER_ID "The group has no member with this id."
    26 INVALID_SESSION_TIMEOUT "The session timeout is outside the allowed range."
    27 REBALANCE_IN_PROGRESS "The group rebalances. The member must rejoin."
    28 INVALID_COMMIT_OFFSET_SIZE "The commit is too large."
    29 TOPIC_AUTHORIZATION_FAILED "The client has no permission for the topic."
    30 GROUP_AUTHORIZATION_FAILED "The client has no permission for the group."
    31 CLUSTER_AUTHORIZATION_FAILED "The client has no permission for the cluster."
    32 INVALID_TIMESTAMP "The time of a record is outside the allowed range."
    33 UNSUPPORTED_SASL_MECHANISM "The node does not support the SASL mechanism."
    34 ILLEGAL_SASL_STATE "The request does not fit the state of the authentication."
    35 UNSUPPORTED_VERSION "The node does not support this version of the API."
    36 TOPIC_ALREADY_EXISTS "A topic with this name exists."
    37 INVALID_PARTITIONS "The number of partitions is not allowed."
    38 INVALID_REPLICATION_FACTOR "The cluster cannot keep this number of replicas."
    39 INVALID_REPLICA_ASSIGNMENT "The chosen brokers are not allowed."
    40 INVALID_CONFIG "A setting is unknown or has a wrong value."
    41 NOT_CONTROLLER "Another node is the controller."
    42 INVALID_REQUEST "The fields of the request contradict each other."
    43 UNSUPPORTED_FOR_MESSAGE_FORMAT "The version of the record batch is not supported."
    44 POLICY_VIOLATION "A rule of the cluster forbids the change."
    45 OUT_OF_ORDER_SEQUENCE_NUMBER "A batch of the idempotent producer is missing."
    46 DUPLICATE_SEQUENCE_NUMBER "The batch is an old duplicate."
    47 INVALID_PRODUCER_EPOCH "The producer has a newer epoch."
    48 INVALID_TXN_STATE "The request does not fit the state of the transaction."
    49 INVALID_PRODUCER_ID_MAPPING "The producer id does not belong to the transactional id."
    50 INVALID_TRANSACTION_TIMEOUT "The transaction timeout exceeds the limit."
    51 CONCURRENT_TRANSACTIONS "The previous transaction is not complete yet."
    53 TRANSACTIONAL_ID_AUTHORIZATION_FAILED "The client has no permission for the transactional id."
    54 SECURITY_DISABLED "The cluster has no access control."
    55 OPERATION_NOT_ATTEMPTED "Another part of the request has failed. Nothing was done."
    56 KAFKA_STORAGE_ERROR "The disk of the node failed or is full."
    58 SASL_AUTHENTICATION_FAILED "User or password are wrong."
    59 UNKNOWN_PRODUCER_ID "The node does not know the producer."
    60 REASSIGNMENT_IN_PROGRESS "The replicas of the partition are moving."
    68 NON_EMPTY_GROUP "The group has members."
    69 GROUP_ID_NOT_FOUND "No group has this id."
    70 FETCH_SESSION_ID_NOT_FOUND "The node does not know the fetch session."
    71 INVALID_FETCH_SESSION_EPOCH "The request does not follow the last one of its fetch session."
    73 TOPIC_DELETION_DISABLED "The cluster deletes no topics."
    74 FENCED_LEADER_EPOCH "The client's leader epoch is older than the node's."
    75 UNKNOWN_LEADER_EPOCH "The client's leader epoch is newer than the node's."
    76 UNSUPPORTED_COMPRESSION_TYPE "The codec is unknown, or not allowed in this version."
    78 OFFSET_NOT_AVAILABLE "The new leader does not know the high watermark yet."
    79 MEMBER_ID_REQUIRED "The member must join again with the id in the response."
    80 PREFERRED_LEADER_NOT_AVAILABLE "The preferred leader cannot take over."
    81 GROUP_MAX_SIZE_REACHED "The group has too many members."
    82 FENCED_INSTANCE_ID "Another member has taken over the instance id."
    84 ELECTION_NOT_NEEDED "The preferred leader leads already."
    85 NO_REASSIGNMENT_IN_PROGRESS "The replicas of the partition are not moving."
    86 GROUP_SUBSCRIBED_TO_TOPIC "The group reads this topic."
    87 INVALID_RECORD "The batch breaks a rule for producers."
    88 UNSTABLE_OFFSET_COMMIT "A transaction has not decided the offsets yet."
    89 THROTTLING_QUOTA_EXCEEDED "The client exceeds its quota."
    90 PRODUCER_FENCED "Another producer has taken over the transactional id."
    91 RESOURCE_NOT_FOUND "The named resource does not exist."
    92 DUPLICATE_RESOURCE "The request names a resource twice."
    93 UNACCEPTABLE_CREDENTIAL "The credential breaks a rule."
    100 UNKNOWN_TOPIC_ID "No topic has this id."
    103 INCONSISTENT_TOPIC_ID "The topic has another id."
    105 TRANSACTIONAL_ID_NOT_FOUND "No producer uses this transactional id."
    110 FENCED_MEMBER_EPOCH "The member must rejoin with epoch 0."
    111 UNRELEASED_INSTANCE_ID "Another member still has the instance id."
    112 UNSUPPORTED_ASSIGNOR "The node does not support the assignor."
    113 STALE_MEMBER_EPOCH "The member has a newer epoch."
    114 MISMATCHED_ENDPOINT_TYPE "The request went to an endpoint of another type."
    115 UNSUPPORTED_ENDPOINT_TYPE "The node has no endpoints of this type."
    120 TRANSACTION_ABORTABLE "The producer must abort its transaction, and can then continue."
    121 INVALID_RECORD_STATE "The member does not hold the lock of the record."
    122 SHARE_SESSION_NOT_FOUND "The node does not know the share session."
    123 INVALID_SHARE_SESSION_EPOCH "The request does not follow the last one of its share session."
    128 INVALID_REGULAR_EXPRESSION "The pattern for names is not valid."
    133 SHARE_SESSION_LIMIT_REACHED "The node has no space for the share session."
}

impl ErrorCode {
    /// Whether a client should ask again: the cluster elects leaders, spreads the news of a topic, or is busy.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        matches!(
            self,
            Self::UNKNOWN_TOPIC_OR_PARTITION
                | Self::LEADER_NOT_AVAILABLE
                | Self::NOT_LEADER_OR_FOLLOWER
                | Self::REQUEST_TIMED_OUT
                | Self::BROKER_NOT_AVAILABLE
                | Self::REPLICA_NOT_AVAILABLE
                | Self::COORDINATOR_LOAD_IN_PROGRESS
                | Self::COORDINATOR_NOT_AVAILABLE
                | Self::NOT_COORDINATOR
                | Self::NOT_ENOUGH_REPLICAS
                | Self::NOT_ENOUGH_REPLICAS_AFTER_APPEND
                | Self::NOT_CONTROLLER
                | Self::CONCURRENT_TRANSACTIONS
                | Self::KAFKA_STORAGE_ERROR
                | Self::FENCED_LEADER_EPOCH
                | Self::UNKNOWN_LEADER_EPOCH
                | Self::OFFSET_NOT_AVAILABLE
                | Self::UNSTABLE_OFFSET_COMMIT
                | Self::THROTTLING_QUOTA_EXCEEDED
        )
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({})", self.name().unwrap_or("unknown error"), self.0)
    }
}
