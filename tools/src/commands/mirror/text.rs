//! The results of `tidelog mirror` for people. A source chooses names and messages, so all are made printable.

use indicatif::HumanBytes;
use tidelog_messages::protocol::{
    CopyInfo, CopyState, JobOutcome, MirrorConcernKind, MirrorCreation, MirrorLag, MirrorPlan, MirrorProblem,
    MirrorState, MirrorStatus, MirroredChannelStatus, PlanOmission, PlanOutcome, PlanSubject, PlanVerdict,
    PromotedLog, Promotion, PromotionKind,
};
use tidelog_operations::mirror::JobReport;
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::lengths::wide;

use crate::output::{json_name, or_dash, or_unknown, printable, row, table};
use crate::times::{rough_duration, to_the_second};

pub(super) fn list(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { printable(&names.join(", ")) }
}

/// One line for each problem.
pub(super) fn problems(label: &str, all: &[MirrorProblem]) -> Vec<String> {
    all.iter().map(|problem| printable(&format!("{label}: {problem}"))).collect()
}

pub(super) fn change(name: &str, what: &str, channels: &[String]) -> String {
    let names = if channels.is_empty() { String::new() } else { format!(": {}", list(channels)) };
    format!("mirror {name} {what}{names}")
}

pub(super) fn plan(plan: &MirrorPlan) -> String {
    let topic = |name: &String| {
        let place = plan.topics.binary_search_by(|topic| topic.name.cmp(name)).ok();
        let topic = place.and_then(|place| plan.topics.get(place));
        row(&[&or_unknown(topic.map(|topic| topic.partitions)), &size(topic.and_then(|topic| topic.bytes))])
    };
    let group = |name: &String| row(&[&if plan.share_groups.contains(name) { "share" } else { "consumer" }]);
    let mut lines = vec![
        format!("source: cluster {} at {}\n", printable(&plan.cluster_id), list(&plan.brokers)),
        verdicts(plan, PlanSubject::Topic, &["partitions", "size"], &topic),
        verdicts(plan, PlanSubject::Group, &["type"], &group),
        verdicts(plan, PlanSubject::User, &[], &|_| Vec::new()),
        format!("disk space: {} for all replicas, {} free", size(plan.needed_bytes), size(plan.free_bytes)),
    ];

    lines.extend(plan.rules.iter().map(|rule| format!("permission: {}", printable(rule))));
    lines.extend(plan.omitted.iter().map(omission));
    lines.extend(problems("warning", &plan.warnings));
    lines.extend(problems("blocker", &plan.blockers));
    lines.join("\n")
}

fn size(bytes: Option<u64>) -> String {
    or_unknown(bytes.map(HumanBytes))
}

/// The table for one subject. `cells` fills the further `columns` for a name.
fn verdicts(
    plan: &MirrorPlan,
    subject: PlanSubject,
    columns: &[&str],
    cells: &dyn Fn(&String) -> Vec<String>,
) -> String {
    let title = json_name(subject);
    let line = |PlanVerdict { name, outcome, reasons, .. }: &PlanVerdict| {
        let why = reasons.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        [vec![name.clone()], cells(name), vec![outcome_text(*outcome).to_owned(), why]].concat()
    };
    let rows: Vec<_> = plan.verdicts.iter().filter(|verdict| verdict.subject == subject).map(line).collect();
    if rows.is_empty() {
        return format!("{title}s: none found\n");
    }
    format!("{}\n", table(&[&[title.as_str()], columns, &["afterwards", "why"]].concat(), rows))
}

const fn outcome_text(outcome: PlanOutcome) -> &'static str {
    match outcome {
        PlanOutcome::Works => "works",
        PlanOutcome::Unknown => "unknown",
        PlanOutcome::WillNotWork => "will not work",
    }
}

fn omission(PlanOmission { what, count, examples, next_step }: &PlanOmission) -> String {
    let found = match count {
        None => "if the source has any".to_owned(),
        Some(count) if *count > wide(examples.len()) => format!("{count}, such as {}", examples.join(", ")),
        Some(_) => examples.join(", "),
    };
    printable(&format!("not copied: {what} ({found}): {next_step}"))
}

/// The last line of a plan without a blocker.
pub(super) fn conclusion(plan: &MirrorPlan) -> String {
    let count = |outcome| plan.verdicts.iter().filter(|verdict| verdict.outcome == outcome).count();
    let counts = [PlanOutcome::Works, PlanOutcome::Unknown, PlanOutcome::WillNotWork]
        .map(|outcome| format!("{}: {}", outcome_text(outcome), count(outcome)));
    format!("nothing forbids this mirror ({}); nothing was changed", counts.join(", "))
}

pub(super) fn creation(name: &str, done: &MirrorCreation) -> String {
    let mut lines = vec![plan(&done.plan)];
    lines.extend((!done.adopted.is_empty()).then(|| format!("adopted: {}", list(&done.adopted))));
    lines.extend(problems("not adopted", &done.not_adopted));
    lines.extend(
        done.created
            .then(|| format!("created mirror {name}; `tidelog mirror status {name}` shows its progress")),
    );
    lines.join("\n")
}

fn milliseconds(ms: u64) -> String {
    if ms < 10_000 { format!("{}.{} s", ms / 1_000, ms % 1_000 / 100) } else { rough_duration(ms / 1_000) }
}

fn time(time: Option<TimestampMs>) -> String {
    or_unknown(time.map(to_the_second))
}

/// The state and the lag in one line.
pub(super) fn lag(lag: MirrorLag) -> String {
    let state = lag.state.name();
    if lag.state == CopyState::Promoted {
        return state.to_owned();
    }
    format!(
        "{state}; lag: {}; missing offsets: {}",
        or_unknown(lag.ms.map(milliseconds)),
        or_unknown(lag.offsets)
    )
}

pub(super) fn status(status: &MirrorStatus) -> String {
    let spec = &status.spec;
    let acls = if status.spec.acls { "; ACLs" } else { "" };
    let rate = spec.rate.map(|rate| format!("; up to {}/s", HumanBytes(rate))).unwrap_or_default();
    let has_copies = status.channels.iter().any(|channel| channel.promotion.is_none());
    let mut lines = vec![
        format!(
            "mirror {}: {}",
            status.name,
            if has_copies { lag(status.lag) } else { status.state.name().to_owned() }
        ),
        format!("source: cluster {}", printable(&status.cluster_id)),
        format!("copies: topics {}; groups {}{acls}{rate}", list(&spec.topics), list(&spec.groups)),
    ];

    if status.state != MirrorState::Promoted {
        lines.push(format!("topics, settings and group offsets as of: {}", time(status.synced_at)));
    }
    if status.channels.iter().any(|channel| channel.promotion.is_some()) {
        lines.push(format!("last look for later records at the source: {}", time(status.watched_at)));
    }

    let head = ["channel", "partitions", "state", "missing offsets", "lag", "complete up to"];
    let mut parts = vec![lines.join("\n"), table(&head, status.channels.iter().map(channel_row))];
    parts.extend(status.channels.iter().any(|channel| !channel.copies.is_empty()).then(|| copies(status)));
    parts.extend(promoted_logs(status).next().is_some().then(|| cutovers(status)));
    parts.extend((!status.problems.is_empty()).then(|| problems("problem", &status.problems).join("\n")));
    parts.join("\n\n")
}

fn channel_row(channel: &MirroredChannelStatus) -> Vec<String> {
    let MirroredChannelStatus { name, partitions, lag, .. } = channel;
    if let Some(promotion) = &channel.promotion {
        let state = format!("{} ({})", lag.state.name(), promotion.kind.name());
        return row(&[name, partitions, &state, &"-", &"-", &"-"]);
    }

    let offsets = or_unknown(lag.offsets);
    let age = or_unknown(lag.ms.map(milliseconds));
    row(&[name, partitions, &lag.state.name(), &offsets, &age, &time(lag.complete_at)])
}

fn copies(status: &MirrorStatus) -> String {
    let mut rows = Vec::new();
    for channel in &status.channels {
        for CopyInfo { log, state, start, end, open_transactions: open, source_end, complete_at, .. } in
            &channel.copies
        {
            let source_end = or_unknown(*source_end);
            let complete = time(*complete_at);
            rows.push(row(&[
                &channel.name,
                &log.partition,
                &state.name(),
                start,
                end,
                &source_end,
                open,
                &complete,
            ]));
        }
    }
    table(
        &[
            "channel",
            "partition",
            "state",
            "start",
            "end",
            "source's end",
            "open transactions",
            "complete up to",
        ],
        rows,
    )
}

/// Each promoted log, with its channel and its partition.
fn promoted_logs(status: &MirrorStatus) -> impl Iterator<Item = (&str, usize, &Promotion, &PromotedLog)> {
    let promoted = status
        .channels
        .iter()
        .filter_map(|channel| Some((channel.name.as_str(), channel.promotion.as_ref()?)));
    promoted.flat_map(|(name, how)| {
        how.logs.iter().enumerate().map(move |(partition, log)| (name, partition, how, log))
    })
}

/// Where the copies end, and what a failover has lost.
fn cutovers(status: &MirrorStatus) -> String {
    if promoted_logs(status).all(|(.., how, _)| how.kind != PromotionKind::Failover) {
        let rows = promoted_logs(status).map(|(name, partition, how, log)| {
            row(&[&name, &partition, &or_unknown(log.end), &how.kind.name()])
        });
        return table(&["channel", "partition", "copy's end", "source was"], rows);
    }

    let rows = promoted_logs(status).map(|(name, partition, how, log)| {
        let missing = log
            .end
            .zip(log.source_end)
            .map(|(end, known)| if end < known { format!("{end}..{known}") } else { "none".to_owned() });
        let after = log.complete_at.map_or_else(|| "the copy's end".to_owned(), to_the_second);
        let after = or_dash((how.kind == PromotionKind::Failover).then_some(after));
        row(&[
            &name,
            &partition,
            &or_unknown(log.end),
            &or_unknown(missing),
            &after,
            &log.aborted,
            &or_dash(log.first_new),
        ])
    });
    table(
        &["channel", "partition", "copy's end", "known loss", "unknown after", "aborts", "first new offset"],
        rows,
    )
}

pub(super) fn promotion(status: &MirrorStatus) -> String {
    let has = |kind| promoted_logs(status).any(|(.., how, _)| how.kind == kind);
    let is_written = status.concerns.iter().any(|concern| concern.kind == MirrorConcernKind::SourceWritten);
    let outcome = if has(PromotionKind::Failover) {
        "these channels are writable, but some by an earlier failover, which may have lost records"
    } else if is_written {
        "these channels are writable, but the source has records that were not copied"
    } else {
        "these channels are writable, and nothing was left behind"
    };
    let watch = match has(PromotionKind::Quiet) {
        true => {
            "\nthe source can still take records: `tidelog health` reports them until you delete the mirror"
        }
        false => "",
    };

    let mut lines = vec![cutovers(status), String::new()];
    lines.extend(problems("warning", &status.problems));
    lines.push(format!("{outcome}{watch}"));
    lines.join("\n")
}

pub(super) fn failover(status: &MirrorStatus, is_applied: bool) -> String {
    let mut lines = vec![cutovers(status), String::new()];
    lines.extend(problems("problem", &status.problems));
    lines.push("the loss is the known offsets, and whatever the source took later".to_owned());
    lines.push(
        "TRANSACTIONS MAY BE TORN: a failover aborts open ones, and partitions end at different moments"
            .to_owned(),
    );
    lines.push(match is_applied {
        true => "these channels are writable; keep all producers away from the source".to_owned(),
        false => "nothing was changed: repeat the command with --accept-loss".to_owned(),
    });
    lines.join("\n")
}

/// The result of `verify` or `copy-tail`, with a row for each channel. `ok` is the word for a success, and `verdict` the
/// last line if everything is one.
pub(super) fn job(report: &JobReport, ok: &str, verdict: &str) -> String {
    let word = |outcome| if outcome == JobOutcome::Ok { ok.to_owned() } else { json_name(outcome) };
    let rows = report.partitions.chunk_by(|one, next| one.channel == next.channel).filter_map(|parts| {
        let records = parts.iter().map(|one| one.result.records).fold(0, u64::saturating_add);
        let worst = parts.iter().map(|one| one.result.outcome).max()?;
        Some(row(&[&parts.first()?.channel, &parts.len(), &records, &word(worst)]))
    });
    let mut lines = vec![table(&["channel", "partitions", "records", "result"], rows), String::new()];
    for one in &report.partitions {
        let line = |message| printable(&format!("{}, partition {}: {message}", one.channel, one.partition));
        lines.extend(one.result.messages.iter().map(line));
    }

    for check in &report.checks {
        lines.push(match (check.outcome, check.compared) {
            (JobOutcome::Ok, 0) => format!("{}: nothing compared", check.subject),
            (outcome, compared) => format!("{}: {} ({compared} compared)", check.subject, json_name(outcome)),
        });
        lines.extend(check.messages.iter().map(|message| format!("  {}", printable(message))));
    }

    let commits = report.partitions.iter().map(|one| one.result.groups).fold(0, u64::saturating_add);
    lines.extend((commits > 0).then(|| format!("translated offsets of groups: {commits}")));
    lines.extend((report.outcome() == JobOutcome::Ok).then(|| verdict.to_owned()));
    lines.join("\n")
}
