//! The schemas of share groups and their work queues.

use super::health_shapes::STUCK_CAUSES;
use super::schema::Schema::{self, Boolean, Integer, List, Named, Nullable, Object, Word};
use super::schema::{Field, field};
use super::shapes::{
    GENERATION, LOG, MAYBE_TEXT, MEMBER, NUMBERS, SETTING, TIME, U32, U64, number, text, unknown_or,
};

const READY: Field = field("ready", U64, "Offsets that the queue has not reached. Some may have no record.");
const LOCKED: Field = field("locked", U64, "Records that workers hold.");
const WAITING: Field =
    field("waiting", U64, "Records that wait for a retry, or for an earlier one with their key.");
const DELAYED: Field = field("delayed", U64, "Records that wait for their delivery time.");
const DEAD: Field = field("dead", U64, "Records whose dead letters are not written yet.");
const DEAD_LETTERS: Field =
    field("dead_letters", U64, "Finished records that an operator can retry or discard.");
const GIVEN_UP: Field =
    field("given_up", U64, "Records that were given up, since the opening or the last reset.");
const REMOVED: Field =
    field("removed", U64, "Unfinished records that retention, a trim or compaction removed since then.");
const REMOVED_AT: Field =
    field("removed_at", Nullable(&TIME), "When the last of them was counted, in ms since 1970.");

const TOTALS: Schema = Object(&[
    number("partitions"),
    READY,
    LOCKED,
    WAITING,
    DELAYED,
    DEAD,
    DEAD_LETTERS,
    GIVEN_UP,
    REMOVED,
    REMOVED_AT,
    unknown_or("oldest_seconds", "Age of the oldest unfinished record; 0 without one."),
    field("idle_seconds", U64, "Time since any of the queues has delivered a record, or was opened."),
    unknown_or(
        "stalled_seconds",
        "Longest time for which one has had a deliverable record and has delivered none.",
    ),
]);

const STUCK: Schema =
    Object(&[field("cause", Word(&STUCK_CAUSES), ""), field("partitions", NUMBERS, ""), text("reason")]);

const SUBSCRIPTION: Schema = Named(
    "Subscription",
    &Object(&[
        text("group"),
        text("channel"),
        field("totals", Nullable(&TOTALS), "The sums of all partitions. null if a leader has not answered."),
        field("stuck", List(&STUCK), "The stuck queues, as far as their leaders have answered."),
    ]),
);

pub(super) const SHARE_GROUPS: Schema = Object(&[
    field("subscriptions", List(&SUBSCRIPTION), "Ordered by group and channel."),
    field("complete", Boolean, "false if there are too many for one answer. The stuck ones have priority."),
]);

const QUEUE: Schema = Object(&[
    field("log", LOG, ""),
    field("start", U64, "No record below this offset is unfinished."),
    READY,
    LOCKED,
    WAITING,
    DELAYED,
    DEAD,
    DEAD_LETTERS,
    field("accepted", U64, "Records that were accepted, since the opening or the last reset."),
    GIVEN_UP,
    field("discarded", U64, "Dead letters that were discarded since then."),
    REMOVED,
    REMOVED_AT,
    field(
        "oldest",
        Nullable(&TIME),
        "Append time of the oldest unfinished record, in ms since 1970. null if none is known.",
    ),
    field(
        "delivered_at",
        TIME,
        "When it last locked a record, or else when it was opened, in ms since 1970.",
    ),
    field("due", Nullable(&TIME), "When the next waiting or delayed record is due, in ms since 1970."),
    field(
        "trouble",
        MAYBE_TEXT,
        "Why it delivers only retries, cannot read its log, or cannot write its dead letters.",
    ),
]);

pub(super) const SHARE_GROUP: Schema = Object(&[
    text("name"),
    field("subscriptions", List(&SUBSCRIPTION), "Ordered by channel."),
    field(
        "queues",
        List(&Object(&[
            text("channel"),
            number("partition"),
            field("state", Nullable(&QUEUE), "null if the leader has not answered."),
        ])),
        "Ordered by channel and partition.",
    ),
    field("members", List(&MEMBER), "Its Kafka clients. Native workers are no members."),
    field("settings", Nullable(&List(&SETTING)), "null without the permission describe-configs."),
]);

const RECORD: Schema = Named(
    "QueuedRecord",
    &Object(&[text("channel"), GENERATION, field("partition", U32, ""), number("offset")]),
);

const REPORT: Schema = Object(&[
    text("message"),
    field("exit_code", Nullable(&Integer(-2_147_483_648, 2_147_483_647)), ""),
    field("output", Schema::Text, "The last 1024 bytes of the error output."),
]);

const DEAD_LETTER: Schema = Object(&[
    field("record", RECORD, ""),
    number("deliveries"),
    field("reason", Schema::Text, "How the last delivery has failed."),
    field(
        "written_at",
        Nullable(&TIME),
        "When its letter was written, in ms since 1970. null if none was read.",
    ),
    field(
        "report",
        Nullable(&REPORT),
        "What a native worker has reported. It needs read on the dead-letter channel.",
    ),
]);

pub(super) const DEAD_LETTER_PAGE: Schema = Object(&[
    field("dead_letters", List(&DEAD_LETTER), "Ordered by channel, partition and offset."),
    field("next", Nullable(&RECORD), "The first one of the next page."),
    field(
        "complete",
        Boolean,
        "false if it skips a queue without a leader, or in a channel that you may not read.",
    ),
]);

pub(super) const SELECTION: Schema = Object(&[field(
    "record",
    Nullable(&RECORD),
    "One dead letter of the list, or null for all of the group.",
)]);

pub(super) const SETTLED: Schema = Object(&[
    field("done", U64, "So many were retried or discarded."),
    field(
        "gone",
        U64,
        "So many records are gone from their channel and from their letters. They now count as removed.",
    ),
]);
