//! The schemas of the verdict, of events and of the history.

use tidelog_wire::protocol::{EventKind, FindingKind, StuckCause};

use super::schema::Schema::{self, AnyOf, Boolean, List, Named, Nullable, Object, Text, Tuple, Word};
use super::schema::{field, optional};
use super::shapes::{LOG, MAYBE_TEXT, MS, NODE, NUMBERS, RANGES, ROLE, TIME, U64, number, text, unknown_or};

/// The names of all kinds, as an array.
macro_rules! names {
    ($kind:ty) => {{
        let mut names = [""; <$kind>::ALL.len()];
        let (mut rest, mut kinds): (&mut [&str], &[$kind]) = (&mut names, &<$kind>::ALL);
        while let ([name, other_names @ ..], [kind, other_kinds @ ..]) = (rest, kinds) {
            *name = kind.name();
            (rest, kinds) = (other_names, other_kinds);
        }
        names
    }};
}

const FINDING_KINDS: [&str; FindingKind::ALL.len()] = names!(FindingKind);
pub(super) const STUCK_CAUSES: [&str; StuckCause::ALL.len()] = names!(StuckCause);
const EVENT_KINDS: [&str; EventKind::ALL.len()] = names!(EventKind);

const LEVEL: Schema = Word(&["healthy", "degraded", "unavailable", "data_lost"]);

const NEXT_STEP: Schema = Named(
    "NextStep",
    &AnyOf(&[
        Object(&[field("action", Word(&["run"]), "Run a shell command."), text("command"), text("effect")]),
        Object(&[field("action", Word(&["person"]), "Only a person can act."), text("task")]),
        Object(&[field("action", Word(&["wait"]), "The cluster corrects it by itself."), text("until")]),
    ]),
);

const AFFECTED: Schema = Object(&[
    number("channel_count"),
    number("partition_count"),
    field(
        "channels",
        List(&Object(&[
            text("name"),
            number("partition_count"),
            field("partitions", NUMBERS, "The first 20."),
        ])),
        "The first 20.",
    ),
]);

const FINDING: Schema = Named(
    "Finding",
    &Object(&[
        field("kind", Word(&FINDING_KINDS), ""),
        field("level", LEVEL, ""),
        text("summary"),
        field("since", Nullable(&TIME), MS),
        field("nodes", NUMBERS, ""),
        field("affected", AFFECTED, ""),
        field("evidence", List(&Text), ""),
        field("risk", Text, "Which data is at risk."),
        field("next", NEXT_STEP, ""),
        unknown_or("loss", "The number that acknowledges a loss."),
    ]),
);

const REPLICA: Schema = Object(&[
    number("group"),
    number("replica"),
    field("role", ROLE, ""),
    number("term"),
    field("voters", NUMBERS, ""),
    field("in_sync", NUMBERS, "If it leads: the voters that have all committed entries."),
    field("halted", MAYBE_TEXT, "Why it has stopped."),
    field("lost_state", Boolean, ""),
]);

const LOG_RANGES: Schema = List(&Object(&[field("log", LOG, ""), field("ranges", RANGES, "")]));

const TRANSFER: Schema = Object(&[
    number("group"),
    field("repaired", Nullable(&LOG), "null for a copy of the whole group."),
    unknown_or("source", ""),
    number("bytes_done"),
    unknown_or("bytes", ""),
]);

const DISK: Schema = Object(&[
    number("used_bytes"),
    unknown_or("free_bytes", ""),
    unknown_or("full_in_seconds", "null if usage does not grow."),
    field("is_full", Boolean, ""),
]);

const DRILL: Schema =
    Object(&[field("time", TIME, MS), field("error", MAYBE_TEXT, ""), field("log", Nullable(&LOG), "")]);

const ARCHIVE: Schema = Object(&[
    text("url"),
    unknown_or("lag_seconds", "null while a new leader lists the archive."),
    number("lag_seconds_max"),
    field(
        "failing",
        Nullable(&Tuple(&[TIME, Text])),
        "Since when every attempt has failed, and the last error.",
    ),
    field("drill", Nullable(&DRILL), "The last restore drill."),
]);

const CERTIFICATE: Schema =
    Object(&[field("purpose", Word(&["node", "kafka", "admin"]), ""), field("expires", TIME, MS)]);

const REPORT: Schema = Named(
    "NodeReport",
    &Object(&[
        number("node"),
        field("time", TIME, MS),
        field("started", TIME, MS),
        field("cut_off", Boolean, ""),
        field("connected", NUMBERS, ""),
        field(
            "absent_ms",
            List(&Tuple(&[U64, U64])),
            "The members that it misses, and for how many milliseconds.",
        ),
        field("replicas", List(&REPLICA), ""),
        field("damaged", LOG_RANGES, ""),
        field("unreadable", LOG_RANGES, "Ranges that its disk has refused, and nobody has read since."),
        field("transfers", List(&TRANSFER), "Repairs and copies that it receives now."),
        field("disk", DISK, ""),
        field("certificates", List(&CERTIFICATE), ""),
        field("archive", Nullable(&ARCHIVE), ""),
        field(
            "limits",
            List(&Object(&[text("what"), number("used"), number("max"), field("next", NEXT_STEP, "")])),
            "",
        ),
    ]),
);

const PRESENCE: Schema = Object(&[
    field("state", Word(&["up", "cut_off", "silent", "down"]), ""),
    optional("since", Nullable(&TIME), "If it is down. Milliseconds since 1970."),
]);

const MEMBER: Schema = Object(&[
    field("info", NODE, ""),
    field("membership", Word(&["joining", "active", "draining", "removed"]), ""),
    field("presence", PRESENCE, ""),
    field("report", Nullable(&REPORT), ""),
]);

const GROUP: Schema = Object(&[
    number("group"),
    field("state", Word(&["replicated", "under_replicated", "offline", "lost"]), ""),
    unknown_or("leader", ""),
    field("voters", NUMBERS, ""),
    field("in_sync", NUMBERS, ""),
]);

const LOSS_BUDGET: Schema = Object(&[
    unknown_or("before_unavailable", "Nodes that may stop. null if something is unavailable already."),
    unknown_or("before_loss", "Disks that may be lost without the loss of an acknowledged record."),
    unknown_or(
        "zones",
        "Whole zones that may be lost. null without zones, or if something is unavailable already.",
    ),
]);

pub(super) const HEALTH: Schema = Named(
    "Health",
    &Object(&[
        field("level", LEVEL, "The worst level of all findings."),
        field("node", U64, "The node that computed the verdict."),
        field("time", TIME, MS),
        field("current", Boolean, "Whether a majority has confirmed the node's catalogue."),
        field("loss_budget", LOSS_BUDGET, ""),
        field("findings", List(&FINDING), "The worst first."),
        field("nodes", List(&MEMBER), ""),
        field("groups", List(&GROUP), "Raft groups."),
    ]),
);

const EVENT: Schema = Named(
    "Event",
    &Object(&[
        number("number"),
        field("time", TIME, MS),
        number("node"),
        field("kind", Word(&EVENT_KINDS), ""),
        field("actor", MAYBE_TEXT, "Who caused it. null if the cluster did it by itself."),
        text("text"),
    ]),
);

pub(super) const EVENTS: Schema = Object(&[
    field("events", List(&EVENT), "The oldest first."),
    field("dropped", U64, "Number of requested events that the list no longer has."),
    field("current", Boolean, "If false, newer events may be missing."),
]);

pub(super) const HISTORY: Schema = Object(&[field(
    "samples",
    List(&Object(&[
        field("time", TIME, MS),
        number("records_in_per_second"),
        number("bytes_in_per_second"),
        number("records_out_per_second"),
        number("bytes_out_per_second"),
        unknown_or("append_us_p50", ""),
        unknown_or("append_us_p99", ""),
        unknown_or("fsync_us_p50", ""),
        unknown_or("fsync_us_p99", ""),
    ])),
    "The oldest first.",
)]);
