//! `group reset`: shows the new offsets of a consumer group or share group, or sets them with `--apply`.

use serde_json::json;
use tidelog_client::{Client, Start};
use tidelog_operations::OperationError;
use tidelog_operations::reset_offsets::{self, Plan, PlannedOffset, ResetFailure, ResetPosition};
use tidelog_wire::ids::Partition;

use super::{ASKED_AT_ONCE, Reset};
use crate::error::{CliError, Result};
use crate::online;
use crate::output::{Output, or_dash, row, table};

/// Plans the reset, and carries it out with `--apply`.
pub(super) async fn reset(client: &Client, reset: Reset, output: &Output) -> Result<()> {
    let Reset { name, to, channel, partition, apply } = reset;
    let admin = online::admin(client);
    let to = match to {
        Start::Earliest => ResetPosition::Earliest,
        Start::Latest => ResetPosition::Latest,
        Start::Time(time) => ResetPosition::Time(time),
        Start::Offset(offset) => ResetPosition::Offset(offset),
    };

    let reset = reset_offsets::Reset { to, channel, partition: partition.map(Partition) };
    let Plan { kind, members, offsets } = reset_offsets::plan(&admin, &name, reset, ASKED_AT_ONCE).await?;
    if apply {
        let offsets: Vec<_> = offsets.iter().map(|planned| (planned.log, planned.to)).collect();
        reset_offsets::apply(&admin, &name, kind, &offsets)
            .await
            .map_err(|unfinished| failure(unfinished, offsets.len()))?;
    }

    let mut rows = Vec::new();
    let mut steps = Vec::new();
    for PlannedOffset { channel, log, committed, to } in offsets {
        let partition = log.partition;
        rows.push(row(&[&channel, &partition, &or_dash(committed), &to]));
        steps.push(json!({ "channel": channel, "partition": partition, "committed": committed, "to": to }));
    }

    let count = steps.len();
    let last = match (apply, members) {
        (true, _) => format!("set {count} offsets"),
        (false, 0) => format!("planned {count} offsets; repeat the command with --apply"),
        // The offsets can only be set while the group has no members.
        (false, members) => format!(
            "planned {count} offsets; stop the {members} members of the group, then repeat the command with --apply"
        ),
    };

    let text = format!("{}\n{last}", table(&["channel", "partition", "committed", "new offset"], rows));
    let json = json!({ "group": name, "applied": apply, "members": members, "partitions": steps });
    output.show(&text, &json);
    Ok(())
}

/// The error of a reset of `all` offsets.
fn failure(ResetFailure { done, cause }: ResetFailure, all: usize) -> CliError {
    let is_unknown = matches!(&cause, OperationError::Request(error) if error.may_have_committed());
    if done == 0 && !is_unknown {
        return cause.into();
    }

    let state = format!(
        "some of the {all} offsets may be set and others not ({done} are set for sure), so keep consumers and workers stopped"
    );
    CliError::Incomplete { state, cause: cause.to_string() }
}

#[cfg(test)]
mod tests {
    use tidelog_client::{ClientError, Outcome};

    use super::*;

    /// Regression: a reset of many partitions needs several requests. If a later one failed, the command said that nothing
    /// was done.
    #[test]
    fn a_reset_that_fails_after_its_first_request_is_incomplete() {
        let after = |done| {
            let cause =
                OperationError::Request(ClientError::Unreachable { tried: "node 0".to_owned() }.into());
            failure(ResetFailure { done, cause }, 1_500)
        };
        assert_eq!(after(0).outcome(), Outcome::NotCommitted);
        let error = after(1_000);
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert!(!error.to_string().contains("nothing was done"), "{error}");
    }
}
