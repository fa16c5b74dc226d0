//! The schemas of bodies and answers. Tests check real answers against them, so a new field of a type belongs here, too.

use super::schema::Schema::{self, Boolean, Integer, List, Map, Named, Nullable, Object, Text, Word};
use super::schema::{Field, field, optional};

pub(super) const U32: Schema = Integer(0, 4_294_967_295);
pub(super) const U64: Schema = Integer(0, u64::MAX);
/// Milliseconds since 1970.
pub(super) const TIME: Schema = Integer(i64::MIN, i64::MAX.unsigned_abs());
pub(super) const NUMBERS: Schema = List(&U64);
pub(super) const MAYBE_NUMBER: Schema = Nullable(&U64);
pub(super) const MAYBE_TEXT: Schema = Nullable(&Text);
pub(super) const MS: &str = "Milliseconds since 1970.";

/// A number without a description.
pub(super) const fn number(name: &'static str) -> Field {
    field(name, U64, "")
}

/// A number that may be unknown.
pub(super) const fn unknown_or(name: &'static str, about: &'static str) -> Field {
    field(name, MAYBE_NUMBER, about)
}

pub(super) const fn text(name: &'static str) -> Field {
    field(name, Text, "")
}

pub(super) const GENERATION: Field = field(
    "generation",
    U64,
    "The generation that you saw. The request fails if the channel was created again.",
);

pub(crate) const ERROR: Schema = Named(
    "Error",
    &Object(&[
        field("code", Text, "A stable code such as E2250. `tidelog explain` prints its page."),
        field("error", Text, "What is wrong, whether something was done, and the next step."),
    ]),
);

pub(super) const ALIVE: Schema =
    Object(&[field("status", Word(&["alive"]), ""), number("node"), text("version")]);

pub(super) const READINESS: Schema = Named(
    "Readiness",
    &Object(&[
        number("pid"),
        field("ready", Boolean, ""),
        field("stage", Word(&["recovering", "joining", "serving", "stopping"]), ""),
        number("groups"),
        number("groups_with_leader"),
        field("waiting_for_leader", NUMBERS, "Groups whose leader this node does not know."),
        number("replicas_wanted"),
        number("replicas_ready"),
        field(
            "waiting_for",
            List(&Object(&[
                number("group"),
                number("replica"),
                text("missing"),
                number("held"),
                unknown_or("committed", ""),
            ])),
            "The first 50 replicas that do not count yet.",
        ),
        number("snapshot_bytes"),
        field("halted", List(&Object(&[number("group"), number("replica"), text("reason")])), ""),
        field("registered", Boolean, "Whether the catalogue lists this start of the node."),
        field("unregistered_because", MAYBE_TEXT, ""),
        number("entries_to_apply"),
        field(
            "recovery",
            Object(&[
                number("groups_done"),
                number("groups"),
                number("logs_done"),
                number("logs"),
                number("segments"),
                number("bytes_walked"),
            ]),
            "",
        ),
        field("recovery_notes", List(&Text), "What recovery found and did."),
    ]),
);

pub(super) const LOG: Schema = Named("LogId", &Object(&[number("generation"), number("partition")]));
pub(super) const RANGES: Schema = List(&Named("OffsetRange", &Object(&[number("start"), number("end")])));
pub(super) const ROLE: Schema = Word(&["follower", "candidate", "leader", "learner", "halted", "removed"]);

pub(super) const NODE: Schema = Named(
    "Node",
    &Object(&[
        number("node"),
        text("native"),
        field("kafka", MAYBE_TEXT, ""),
        field("admin", Text, "Host and port. It begins with https:// if the node demands TLS."),
        text("version"),
        field("zone", MAYBE_TEXT, ""),
    ]),
);

const CHANNEL_STATE: Field = field("state", Word(&["creating", "active", "deleting"]), "");
const BATCH_BYTES: Field = unknown_or("batch_bytes_max", "null: the limit of the nodes.");
const PARTITIONS: Field = field(
    "partitions",
    List(&Named(
        "Partition",
        &Object(&[
            field("log", LOG, ""),
            number("group"),
            unknown_or("leader", ""),
            field("replicas", NUMBERS, "Nodes."),
        ]),
    )),
    "",
);

const REPLICA: Schema = Object(&[
    number("group"),
    number("replica"),
    field("role", ROLE, ""),
    number("term"),
    number("committed"),
    number("applied"),
    number("last"),
    number("last_term"),
    unknown_or("leader", ""),
    field(
        "peers",
        List(&Object(&[
            number("node"),
            number("replica"),
            number("match_index"),
            field("active", Boolean, ""),
            field("learner", Boolean, ""),
            field("caught_up", Boolean, ""),
        ])),
        "The other replicas, if this one leads.",
    ),
]);

pub(super) const CLUSTER: Schema = Object(&[
    text("cluster_id"),
    number("node"),
    field("nodes", List(&NODE), ""),
    field(
        "channels",
        List(&Object(&[
            text("name"),
            number("generation"),
            text("uuid"),
            CHANNEL_STATE,
            number("replicas"),
            number("segment_bytes"),
            BATCH_BYTES,
            PARTITIONS,
        ])),
        "",
    ),
    field("groups", List(&REPLICA), "The replicas of this node."),
    field(
        "logs",
        List(&Object(&[
            field("log", LOG, ""),
            number("group"),
            number("log_start"),
            number("end"),
            number("chain"),
            field("damaged", RANGES, ""),
            unknown_or("bytes", ""),
        ])),
        "The logs of this node.",
    ),
]);

const USAGE: Field = field(
    "usage",
    Named(
        "ChannelUsage",
        &Object(&[
            text("name"),
            unknown_or("bytes", "Of one replica of each partition."),
            unknown_or("records", ""),
            unknown_or("records_in_per_second", ""),
            unknown_or("bytes_in_per_second", ""),
            unknown_or("records_out_per_second", ""),
            unknown_or("bytes_out_per_second", ""),
        ]),
    ),
    "Size and rates.",
);

pub(super) const CHANNELS: Schema = Object(&[field(
    "channels",
    List(&Object(&[
        text("name"),
        number("generation"),
        CHANNEL_STATE,
        number("partitions"),
        number("replicas"),
        USAGE,
    ])),
    "Ordered by name.",
)]);

pub(super) const SETTING: Schema = Object(&[
    text("name"),
    text("value"),
    field("is_set", Boolean, "Whether the channel or the group has this value of its own."),
    field("can_change", Boolean, ""),
    field("is_enforced", Boolean, "Whether the nodes act on the value."),
]);

const HELD_START: Schema = Object(&[
    number("offset"),
    field(
        "held_by",
        Word(&["retention", "transaction", "queue", "archive", "running_backup", "backup", "unknown_backup"]),
        "",
    ),
    field("name", MAYBE_TEXT, "The settings, the share group or the backup, if you may see it."),
]);

const LOG_STARTS: Schema = Object(&[
    number("partition"),
    field("log", HELD_START, "The first offset that clients can read."),
    field("nodes", Nullable(&HELD_START), "The first offset on the nodes. null without a local limit."),
    field("archive", Nullable(&HELD_START), "The first offset that a backup keeps. null if none does."),
]);

pub(super) const CHANNEL: Schema = Named(
    "Channel",
    &Object(&[
        text("name"),
        number("generation"),
        text("uuid"),
        CHANNEL_STATE,
        number("replicas"),
        number("segment_bytes"),
        BATCH_BYTES,
        PARTITIONS,
        USAGE,
        field("starts", List(&LOG_STARTS), "Without the partitions whose leader has not answered."),
        field("settings", Nullable(&List(&SETTING)), "null without the permission describe-configs."),
    ]),
);

pub(super) const NEW_CHANNEL: Schema = Object(&[
    text("name"),
    field("partitions", Integer(1, 4_294_967_295), ""),
    optional("replicas", Nullable(&U32), "Default: that of the cluster."),
    optional("settings", Map(&Text), "Names and values as in Kafka, such as retention.ms."),
]);

pub(super) const CREATED: Schema = Object(&[text("name"), number("generation")]);

pub(super) const CHANNEL_CHANGE: Schema = Object(&[
    GENERATION,
    optional("partitions", Nullable(&U32), "The new number of partitions. It cannot decrease."),
    optional("settings", Map(&MAYBE_TEXT), "New values. null returns to the default."),
]);

pub(super) const TRIM: Schema = Object(&[GENERATION, field("to", U64, "The first offset to keep.")]);
pub(super) const TRIMMED: Schema = Object(&[number("log_start")]);

const COMPARED_REPLICA: Schema = Object(&[
    number("node"),
    unknown_or("end", "The next offset that it assigns."),
    field("chain", MAYBE_TEXT, "Its chain at the compared offset, in hexadecimal."),
    field("error", MAYBE_TEXT, "Why the chain is unknown."),
]);

pub(super) const COMPARISON: Schema = Object(&[
    number("generation"),
    field("partition_count", U64, "Number of all partitions of the channel."),
    field(
        "partitions",
        List(&Object(&[
            number("partition"),
            unknown_or("leader", ""),
            field(
                "chains",
                Word(&["equal", "differ", "unknown"]),
                "equal needs several replicas, and all must answer.",
            ),
            field("reason", MAYBE_TEXT, "Why it is unknown."),
            unknown_or("offset", "The compared offset: the smallest end of all replicas."),
            field("replicas", List(&COMPARED_REPLICA), ""),
        ])),
        "",
    ),
]);

pub(super) const NEW_RECORD: Schema = Object(&[
    GENERATION,
    optional(
        "partition",
        Nullable(&U32),
        "Default: by the key, as Kafka's clients do it, or at random without one.",
    ),
    optional(
        "encoding",
        Word(&["text", "base64"]),
        "Of the key, the value and the values of headers. Default: text.",
    ),
    optional("key", MAYBE_TEXT, ""),
    field("value", MAYBE_TEXT, "null is a tombstone."),
    optional("headers", List(&Object(&[text("name"), field("value", MAYBE_TEXT, "")])), ""),
]);

pub(super) const APPENDED: Schema = Object(&[number("partition"), number("offset")]);

const EXCERPT: Schema = Named(
    "Excerpt",
    &Object(&[
        field("base64", Text, "The first bytes, or all."),
        field("text", MAYBE_TEXT, "The same bytes, if they are UTF-8."),
        field("length", U64, "Number of all bytes."),
        field("whole", Boolean, "Whether these are all bytes."),
    ]),
);

const RECORD: Schema = Named(
    "Record",
    &Object(&[
        number("offset"),
        field("time", TIME, MS),
        field("key", Nullable(&EXCERPT), ""),
        field("value", Nullable(&EXCERPT), "null is a tombstone."),
        field(
            "headers",
            List(&Object(&[field("name", EXCERPT, ""), field("value", Nullable(&EXCERPT), "")])),
            "The first ones.",
        ),
        field("header_count", U64, "Number of all headers."),
    ]),
);

pub(super) const RECORDS: Schema = Object(&[
    number("generation"),
    field("records", List(&RECORD), ""),
    field("from", U64, "The first offset that was examined."),
    field("next", U64, "The next page begins here. A page may end early, also without records."),
    number("log_start"),
    number("high_watermark"),
]);

const LAG: Schema = Named(
    "GroupLag",
    &Object(&[
        text("name"),
        text("state"),
        number("members"),
        number("coordinator"),
        unknown_or("records", "Unread records of all partitions."),
        unknown_or("seconds", "Age of the oldest of them."),
        field("trend", List(&MAYBE_NUMBER), "Earlier values of records, the oldest first."),
    ]),
);

pub(super) const GROUPS: Schema = Object(&[
    field("groups", List(&LAG), "Ordered by name."),
    field("complete", Boolean, "Whether every coordinator has answered. If not, groups may be missing."),
]);

pub(super) const MEMBER: Schema =
    Object(&[text("id"), field("instance", MAYBE_TEXT, ""), text("client"), text("host")]);

pub(super) const GROUP: Schema = Object(&[
    text("name"),
    text("state"),
    field("assignor", Text, "Empty while the members have not agreed on one."),
    field("lag", Nullable(&LAG), ""),
    field("members", List(&MEMBER), ""),
    field(
        "partitions",
        List(&Object(&[
            text("channel"),
            number("generation"),
            number("partition"),
            unknown_or("committed", "null before the first commit."),
            field("member", MAYBE_TEXT, "The id of the member that reads it."),
            unknown_or("end", "The high watermark."),
            unknown_or("records", "Unread records."),
            unknown_or("seconds", "Age of the oldest of them."),
        ])),
        "",
    ),
]);

/// The answer of a preview, and the body that carries it out.
pub(super) const RESET: Schema = Named(
    "Reset",
    &Object(&[
        optional("members", U64, "Only for people. The offsets can be set while there is none."),
        field(
            "partitions",
            List(&Object(&[
                text("channel"),
                GENERATION,
                field("partition", U32, ""),
                optional(
                    "committed",
                    MAYBE_NUMBER,
                    "Only for people: the offset at the time of the preview.",
                ),
                field("to", Integer(0, i64::MAX.unsigned_abs()), "The new offset."),
            ])),
            "",
        ),
    ]),
);

pub(super) const USERS: Schema = Object(&[field("users", List(&Text), "")]);
pub(super) const PASSWORD: Schema = Object(&[field("password", Text, "1 to 1024 bytes.")]);
pub(super) const LOGIN: Schema = Object(&[text("user"), text("password")]);
pub(super) const SESSION: Schema = Object(&[field("user", MAYBE_TEXT, "null without a login.")]);

const OPERATION: Schema = Word(&[
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "alter-configs",
    "describe-configs",
]);

pub(super) const RULE: Schema = Named(
    "Permission",
    &Object(&[
        field("principal", Text, "user:NAME, client:NAME or anonymous. * at the end stands for any rest."),
        field("operations", List(&OPERATION), ""),
        field(
            "resource",
            Text,
            "channel:NAME, group:NAME, transaction:NAME or cluster. * at the end stands for any rest.",
        ),
    ]),
);

pub(super) const RULES: Schema = Object(&[field("permissions", List(&RULE), "")]);

const RATE: Schema = Nullable(&Integer(1, tidelog_wire::quotas::RATE_MAX));

pub(super) const QUOTA: Schema = Named(
    "Quota",
    &Object(&[
        optional("user", MAYBE_TEXT, "The name of a user or a certificate, ANONYMOUS, or * for the default."),
        optional("client_id", MAYBE_TEXT, "The id of a Kafka client, or * for the default."),
        optional("producer_byte_rate", RATE, "Bytes per second that each node accepts."),
        optional("consumer_byte_rate", RATE, "Bytes per second that each node serves."),
    ]),
);

pub(super) const QUOTAS: Schema = Object(&[field("quotas", List(&QUOTA), "")]);

const BACKUP_CONTENTS: Schema = Object(&[
    field("created", TIME, MS),
    field("expires", Nullable(&TIME), "Milliseconds since 1970. null: never."),
    field("partial", Boolean, "Whether it has only some channels."),
    number("channels"),
    number("partitions"),
    number("records"),
]);

pub(super) const BACKUPS: Schema = Object(&[
    field("url", MAYBE_TEXT, "The store. null if this node has no archive."),
    field(
        "backups",
        List(&Object(&[
            text("name"),
            field("state", Word(&["complete", "unfinished", "damaged"]), "The state of its manifest."),
            field("contents", Nullable(&BACKUP_CONTENTS), ""),
        ])),
        "",
    ),
    field("omitted", U64, "Number of further backups in the store."),
]);
