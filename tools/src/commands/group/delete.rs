//! `group delete`: deletes one group, or all consumer groups that have no members.
//!
//! The coordinator checks the members again when it deletes a group. So a group that gets a member after the
//! list was made stays.

use serde_json::json;
use tidelog_client::Client;
use tidelog_operations::OperationError;
use tidelog_operations::concurrently::each;

use super::queues;
use crate::error::{CliError, Result};
use crate::output::{Output, printable};
use crate::progress;

/// Number of raft groups that delete at the same time.
const ASKED_AT_ONCE: usize = 8;
/// Most names in the text. The JSON has all.
const NAMED_MAX: usize = 20;

pub(super) async fn one(client: &Client, name: String, output: &Output) -> Result<()> {
    // The deletion of a missing group succeeds, so that the client can repeat it.
    if client.consumer_group(&name).await?.is_none() {
        if queues::find(client, &name).await?.is_none() {
            return Err(OperationError::NoGroup { name }.into());
        }
        client.delete_share_group(&name, None).await?;
        output.show(&printable(&format!("deleted share group {name}")), &json!({ "group": name }));
        return Ok(());
    }
    client.delete_consumer_group(&name).await?;
    output.show(&format!("deleted consumer group {name}"), &json!({ "group": name }));
    Ok(())
}

/// Shows the consumer groups without members whose names begin with `prefix`, and deletes them with `apply`.
pub(super) async fn empty(client: &Client, prefix: &str, apply: bool, output: &Output) -> Result<()> {
    let mut chosen = Vec::new();
    for (stored_by, groups) in client.consumer_groups_by_raft_group().await? {
        let unused = groups.into_iter().filter(|group| group.members == 0 && group.name.starts_with(prefix));
        chosen.push((stored_by, unused.map(|group| group.name).collect::<Vec<_>>()));
    }
    let mut names: Vec<String> = chosen.iter().flat_map(|(_, names)| names.clone()).collect();
    let planned = names.len();
    if apply {
        let delete = |(stored_by, names): (_, Vec<String>)| async move {
            client.delete_empty_consumer_groups(stored_by, &names).await
        };
        let deleted = progress::during("deleting consumer groups", each(chosen, ASKED_AT_ONCE, delete)).await;
        let state = format!("some of the {planned} consumer groups may be deleted");
        names = deleted.map_err(|cause| CliError::Incomplete { state, cause: cause.to_string() })?.concat();
    }
    names.sort();
    let (count, kept) = (names.len(), planned.saturating_sub(names.len()));
    let mut lines: Vec<String> = names.iter().take(NAMED_MAX).map(|name| printable(name)).collect();
    lines.extend((count > NAMED_MAX).then(|| format!("and {} more; --json lists all", count - NAMED_MAX)));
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
