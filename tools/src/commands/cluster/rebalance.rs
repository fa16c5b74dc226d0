//! `tidelog cluster rebalance`: shows the plan of the cluster, waits for it, or changes its settings.
//!
//! The cluster balances by itself, and says in which state it is. If the command stops waiting, the moves continue.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use serde_json::json;
use tidelog_client::{
    BalancePlan, BalanceRequest, BalanceSettings, BalanceState, Client, ClientError, NodeLoad, PlannedMove,
};
use tidelog_wire::ids::{GroupId, NodeId};
use tokio::time::Instant;

use super::arguments::Rebalance;
use crate::error::{CliError, Result};
use crate::output::{Output, json_name, or_unknown, row, table, with};
use crate::progress;
use crate::times::rough_duration;

/// Time between two plans.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A restart of a node blocks a cluster for a moment. So a wait ends only after this time.
const BLOCKED_MAX: Duration = Duration::from_secs(10);
/// Most moves in the text. The JSON has all.
const SHOWN_MAX: usize = 50;

pub(super) async fn run(asked: &Rebalance, client: &Client, output: &Output) -> Result<()> {
    let changes = changes(asked);
    for change in &changes {
        client.admin().change_balance(change.clone()).await?;
    }

    let first = match client.admin().balance_plan().await {
        Ok(plan) => plan,
        // The change is committed, whatever becomes of the plan.
        Err(error) if !changes.is_empty() => {
            output.show_with_warning(
                "the settings are changed",
                json!({}),
                Some(&format!("the plan is unknown: {error}")),
            );
            return if asked.wait { Err(error.into()) } else { Ok(()) };
        }
        Err(error) => return Err(error.into()),
    };

    if !asked.wait {
        print(&first, asked.dry_run, output);
        return Ok(());
    }
    if !output.is_json() && matches!(first.state, BalanceState::Moving | BalanceState::Settling) {
        output.show(&format!("{}\n", text(&first)), &json!({}));
    }

    let last = wait(client, first, asked.waiting.change_seconds).await?;
    print(&last, false, output);
    if last.state == BalanceState::Balanced {
        Ok(())
    } else {
        Err(CliError::NotBalanced { why: headline(&last) })
    }
}

fn changes(asked: &Rebalance) -> Vec<BalanceRequest> {
    // The limit holds before copies resume.
    let all = [
        asked.bandwidth.map(|limit| BalanceRequest::LimitCopies { bytes_per_second: limit.try_into().ok() }),
        asked.rebuild_after.map(|ms| BalanceRequest::RebuildAfter { ms: ms.try_into().ok() }),
        (asked.pause || asked.resume).then_some(BalanceRequest::Pause { paused: asked.pause }),
    ];
    all.into_iter().flatten().collect()
}

/// Waits until the cluster is balanced, paused or blocked. Returns that plan.
///
/// # Errors
/// [`CliError::NotSettled`] after `seconds`.
async fn wait(client: &Client, first: BalancePlan, seconds: u64) -> Result<BalancePlan> {
    let begun = Instant::now();
    let bar =
        progress::styled(ProgressBar::new(0), "{bar:20} {bytes} of {total_bytes}, {elapsed}, {wide_msg}");
    let mut answered = Ok(first);
    let mut unblocked = begun;
    let mut copied = BTreeMap::new();
    let result = loop {
        let is_late = begun.elapsed().as_secs() >= seconds;
        let waiting_for = match answered {
            Ok(plan) => {
                match plan.state {
                    BalanceState::Balanced | BalanceState::Paused => break Ok(plan),
                    BalanceState::Blocked if is_late || unblocked.elapsed() >= BLOCKED_MAX => break Ok(plan),
                    BalanceState::Blocked => {}
                    BalanceState::Moving | BalanceState::Settling | BalanceState::Measuring => {
                        unblocked = Instant::now();
                    }
                }
                if let Some(left) = bytes_left(&plan, &mut copied) {
                    let all = bar.length().unwrap_or(0).max(left);
                    bar.set_length(all);
                    bar.set_position(all - left);
                }
                headline(&plan)
            }
            Err(error @ (ClientError::Unreachable { .. } | ClientError::Timeout { .. })) => error.to_string(),
            Err(error) => break Err(error.into()),
        };

        if is_late {
            break Err(CliError::NotSettled { seconds, waiting_for });
        }
        bar.set_message(waiting_for);
        tokio::time::sleep(LOOK_EVERY).await;
        answered = client.admin().balance_plan().await;
    };
    bar.finish_and_clear();
    result
}

/// A node reports no progress between the end of a copy and its first vote. So `copied` remembers the most of each.
fn bytes_left(plan: &BalancePlan, copied: &mut BTreeMap<(GroupId, Option<NodeId>), u64>) -> Option<u64> {
    let mut left = plan.bytes_left?;
    for step in plan.moves.iter().filter(|step| step.under_way && !step.is_leader_change) {
        let most = copied.entry((step.group, step.to)).or_default();
        *most = step.bytes_done.max(*most);
        left = left.saturating_sub(*most - step.bytes_done);
    }
    Some(left)
}

fn print(plan: &BalancePlan, dry_run: bool, output: &Output) {
    let texts = |of_leaders: bool| -> Vec<String> {
        plan.moves
            .iter()
            .filter(|step| step.is_leader_change == of_leaders)
            .map(|step| step.text.clone())
            .collect()
    };
    let json = with(with(json!(plan), "replicas", texts(false)), "leaders", texts(true));
    output.show(&text(plan), &with(json, "dry_run", dry_run));
}

/// The state in one line.
fn headline(plan: &BalancePlan) -> String {
    let steps = format!("{} step{}", plan.moves.len(), if plan.moves.len() == 1 { "" } else { "s" });
    let detail = match plan.state {
        BalanceState::Balanced => plan.reasons.is_empty().then(|| "no move is needed".to_owned()),
        BalanceState::Moving => Some(format!("{steps} left")),
        BalanceState::Settling => Some(format!("{steps} will begin soon")),
        BalanceState::Measuring => Some("some loads are unknown, so the plan may be incomplete".to_owned()),
        BalanceState::Paused => {
            Some(format!("{steps} will begin after `tidelog cluster rebalance --resume`"))
        }
        BalanceState::Blocked => None,
    };
    let details: Vec<String> = detail.into_iter().chain(plan.reasons.iter().cloned()).collect();
    format!("{}: {}", json_name(plan.state), details.join("; "))
}

fn text(plan: &BalancePlan) -> String {
    let head = ["node", "leads", "rate as leader", "stores", "rate of all replicas", "stored", "free"];
    let mut parts = vec![table(&head, plan.nodes.iter().map(load_row))];
    let mut summary = vec![settings(plan.settings), headline(plan)];
    if !plan.moves.is_empty() {
        let shown = table(&["step", "to copy", "state"], plan.moves.iter().take(SHOWN_MAX).map(move_row));
        parts.push(match plan.moves.len().saturating_sub(SHOWN_MAX) {
            0 => shown,
            more => format!("{shown}\nand {more} more: see --json"),
        });
        summary.push(estimate(plan));
    }

    parts.push(summary.join("\n"));
    parts.join("\n\n")
}

fn estimate(plan: &BalancePlan) -> String {
    let basis = if plan.settings.copy_bytes_per_second.is_some() { "the limit of" } else { "an assumed" };
    match plan.bytes_left.zip(plan.seconds_left) {
        None => "to copy: unknown".to_owned(),
        Some((0, _)) => "to copy: nothing".to_owned(),
        Some((bytes, seconds)) => format!(
            "to copy: {}, which takes about {} at {basis} {} for each node",
            HumanBytes(bytes),
            rough_duration(seconds),
            rate(plan.assumed_bytes_per_second)
        ),
    }
}

fn settings(BalanceSettings { paused, copy_bytes_per_second, rebuild_after_ms }: BalanceSettings) -> String {
    let limit = copy_bytes_per_second.map_or_else(|| "no limit".to_owned(), rate);
    let rebuild = rebuild_after_ms.map_or_else(|| "never".to_owned(), |ms| format!("after {} s", ms / 1000));
    format!(
        "balancing: {}; bandwidth: {limit}; rebuild of a dead node: {rebuild}",
        if paused { "paused" } else { "on" }
    )
}

fn rate(bytes: u64) -> String {
    format!("{}/s", HumanBytes(bytes))
}

fn load_row(load: &NodeLoad) -> Vec<String> {
    let [led, written] =
        [load.led_bytes_per_second, load.written_bytes_per_second].map(|bytes| or_unknown(bytes.map(rate)));
    let [stored, free] = [load.stored_bytes, load.free_bytes].map(|bytes| or_unknown(bytes.map(HumanBytes)));
    row(&[&load.node, &load.partitions_led, &led, &load.partitions_stored, &written, &stored, &free])
}

fn move_row(step: &PlannedMove) -> Vec<String> {
    let state = match (step.under_way, step.bytes_done) {
        (false, _) => "planned".to_owned(),
        (true, 0) => "begun".to_owned(),
        (true, done) => format!("{} copied", HumanBytes(done)),
    };
    row(&[&step.text, &or_unknown(step.bytes.map(HumanBytes)), &state])
}
