//! `group delete`: deletes one consumer group or share group, or all consumer groups that have no members.
//!
//! The coordinator checks the members again when it deletes a group. So a group that gets a member after the
//! list was made stays.

use serde_json::json;
use tidelog_client::{Client, ConsumerGroupInfo, QueueInfo, ShareGroupInfo};
use tidelog_operations::OperationError;
use tidelog_operations::concurrently::each;

use crate::confirm::{self, Consent, fact};
use crate::error::{CliError, Result};
use crate::output::{Output, printable};
use crate::progress;

/// Number of raft groups that delete at the same time.
const ASKED_AT_ONCE: usize = 8;
/// Most names in the text. The JSON has all.
const NAMED_MAX: usize = 20;

pub(super) async fn one(client: &Client, name: String, consent: Consent, output: &Output) -> Result<()> {
    // The deletion of a missing group succeeds, so that the client can repeat it.
    let Some(group) = client.admin().consumer_group(&name).await? else {
        let Some(group) = client.admin().share_group(&name).await? else {
            return Err(OperationError::NoGroup { name }.into());
        };
        if consent.is_needed() {
            ask_for_share_group(client, &name, &group).await?;
        }
        client.admin().delete_share_group(&name, None).await?;
        output.show(&printable(&format!("deleted share group {name}")), &json!({ "group": name }));
        return Ok(());
    };

    if consent.is_needed() {
        ask_for_consumer_group(client, &name, &group).await?;
    }
    client.admin().delete_consumer_group(&name).await?;
    output.show(&format!("deleted consumer group {name}"), &json!({ "group": name }));
    Ok(())
}

async fn ask_for_consumer_group(client: &Client, name: &str, group: &ConsumerGroupInfo) -> Result<()> {
    let lag = fact(client.admin().group_lag(name)).await.flatten().and_then(|detail| detail.lag.records);
    let facts = vec![
        ("deletes", Some(format!("its offsets in {} partitions", group.partitions.len()))),
        ("lag", lag.map(|records| format!("{records} records"))),
        ("readers", Some(format!("{} members, not counting `tidelog consume --group`", group.members.len()))),
    ];
    confirm::ask(client, format!("Delete consumer group {name}"), facts).await
}

async fn ask_for_share_group(client: &Client, name: &str, group: &ShareGroupInfo) -> Result<()> {
    let sum = |count: fn(&QueueInfo) -> u64| group.queues.iter().map(count).fold(0, u64::saturating_add);
    let jobs = sum(QueueInfo::unfinished);
    let letters = sum(|queue| queue.dead_letters);
    let size =
        format!("{} queues with {jobs} unfinished jobs and {letters} dead letters", group.queues.len());
    let facts = vec![
        ("deletes", group.unknown.is_empty().then_some(size)),
        ("readers", Some(format!("{} Kafka members, not counting other workers", group.members.len()))),
    ];
    confirm::ask(client, format!("Delete share group {name}"), facts).await
}

/// The first names, and the number of the others.
fn listed(names: &[String]) -> Vec<String> {
    let more =
        (names.len() > NAMED_MAX).then(|| format!("and {} more; --json lists all", names.len() - NAMED_MAX));
    names.iter().take(NAMED_MAX).map(|name| printable(name)).chain(more).collect()
}

/// Shows the consumer groups without members whose names begin with `prefix`, and deletes them with `apply`.
pub(super) async fn empty(
    client: &Client,
    prefix: &str,
    apply: bool,
    consent: Consent,
    output: &Output,
) -> Result<()> {
    let mut chosen = Vec::new();
    for (stored_by, groups) in client.admin().consumer_groups_by_raft_group().await? {
        let unused = groups.into_iter().filter(|group| group.members == 0 && group.name.starts_with(prefix));
        chosen.push((stored_by, unused.map(|group| group.name).collect::<Vec<_>>()));
    }

    let mut names: Vec<String> = chosen.iter().flat_map(|(_, names)| names.clone()).collect();
    let planned = names.len();
    if apply && planned > 0 && consent.is_needed() {
        let facts = vec![("groups", Some(listed(&names).join(", ")))];
        confirm::ask(client, format!("Delete {planned} consumer groups without members"), facts).await?;
    }
    if apply {
        let delete = |(stored_by, names): (_, Vec<String>)| async move {
            client.admin().delete_empty_consumer_groups(stored_by, &names).await
        };
        let deleted = progress::during("deleting consumer groups", each(chosen, ASKED_AT_ONCE, delete)).await;
        let state = format!("some of the {planned} consumer groups may be deleted");
        names = deleted.map_err(|cause| CliError::Incomplete { state, cause: cause.to_string() })?.concat();
    }

    names.sort();
    let count = names.len();
    let kept = planned.saturating_sub(names.len());
    let mut lines = listed(&names);
    lines.push(match (apply, planned, kept) {
        (_, 0, _) => "found no consumer group without members".to_owned(),
        (true, _, 0) => format!("deleted {count} consumer groups"),
        (true, _, _) => format!("deleted {count} consumer groups; kept {kept} that are in use again"),
        (false, _, _) => format!(
            "found {count} consumer groups without members. Their consumers may only be stopped, and would lose \
             their offsets; to delete the groups, repeat the command with --apply"
        ),
    });
    output.show(&lines.join("\n"), &json!({ "applied": apply, "groups": names, "kept": kept }));
    Ok(())
}
