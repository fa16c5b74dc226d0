//! `tidelog cluster recover`: finds out what was lost, shows the cost, and recovers the node after
//! a confirmation.
//!
//! - A single node that lost its raft log continues from its checkpoints, unless a learner has more. This
//!   file handles it.
//! - `super::survivor` handles a remaining node after a majority was lost. That is the case if the
//!   operator names lost nodes, or if the other voters of a raft group are retired or have lost state.
//!
//! The recovery itself is in `tidelog_node::unsafe_recovery`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use tidelog_engine::encryption::key_file;
use tidelog_engine::storage::Storage;
use tidelog_node::unsafe_recovery::evidence::ReplicaEvidence;
use tidelog_node::unsafe_recovery::majority::{self, SurvivingNode};
use tidelog_node::unsafe_recovery::{self, Loss, RecoverError};
use tidelog_state::keys::PASSWORDS;
use tidelog_wire::ids::NodeId;

use super::arguments::Recover;
use super::survivor;
use crate::error::{CliError, Result};
use crate::files;
use crate::output::{Output, warn};
use crate::owners::OwnerKeepingStorage;
use crate::times::now;

const FORGETS_KEYS: &str = "if this disk has missed a rotation, a recovery makes the older master key current again, even a \
     retired one: check `tidelog keys status` before clients write, and repeat `keys rotate` and `keys retire`";

/// Describes a loss. `is_accepted` if the node was recovered, and not only examined.
fn text(dir: &Path, loss: &Loss, is_accepted: bool) -> String {
    let mut lines = vec![format!("node {} in {}", loss.node, dir.display())];
    lines.extend(loss.kept.iter().map(|(group, entry)| {
        format!("raft group {group}: keeps what its files have up to entry {}; later entries are lost, and after a power cut, SIGKILL or a full disk some earlier ones too", entry.index)
    }));
    lines.extend(loss.by_files.iter().map(|group| {
        format!(
            "raft group {group}: no checkpoint can be read; it is rebuilt from the logs, without cursors, trims, the offsets of consumer groups and open transactions; a partition whose records were all removed begins at its first offset again, so check its consumer groups; open transactions of other groups may be aborted too"
        )
    }));

    if loss.restarts_groups {
        lines.push(
            "groups without other voters fence their transactional ids, and set offsets beyond the end of their logs back".to_owned(),
        );
    }

    lines.extend(loss.shared.iter().map(|group| {
        format!("raft group {group}: has other replicas; if their disks are intact they fill this node, and nothing is lost")
    }));
    if !loss.unknown_logs.is_empty() {
        let logs: Vec<String> = loss.unknown_logs.iter().map(ToString::to_string).collect();
        lines.push(format!(
            "logs that the kept state does not know, such as logs of newer channels; all of their records are lost: {}",
            logs.join(", ")
        ));
    }

    if let Some(piece) = &loss.moved_to {
        let piece = piece.display();
        lines.push(format!(
            "these logs are in {piece}: `tidelog import NEW --data-dir {piece} --generation G --unproven take` imports them"
        ));
    }

    let last = match (is_accepted, loss.restarts_groups) {
        (true, false) => {
            "prepared: start the node; the recovery is complete only after that start, once the node is ready"
        }
        (true, true) => {
            "prepared; raft log and votes are in quarantine: start the node; the recovery is complete only after that start, \
             once the node is ready"
        }
        (false, _) => "nothing was changed: to accept this loss, repeat the command with --accept-loss",
    };
    lines.push(last.to_owned());
    lines.join("\n")
}

fn print(dir: &Path, loss: &Loss, is_accepted: bool, output: &Output) {
    let kept = loss.kept.iter().map(|(group, entry)| json!({ "group": group, "index": entry.index }));
    let json = json!({
        "node": loss.node,
        "data_dir": dir.display().to_string(),
        "accepted": is_accepted,
        // The last kept entry of each group that has no other replica.
        "kept": kept.collect::<Vec<_>>(),
        "by_files": loss.by_files,
    "restarts_groups": loss.restarts_groups,
        // Another node can fill these groups, so nothing of them is lost.
        "shared": loss.shared,
        "unknown_logs": loss.unknown_logs.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "moved_to": loss.moved_to.as_ref().map(|path| path.display().to_string()),
    });
    output.show(&text(dir, loss, is_accepted), &json);
}

/// Shows what would be lost. Recovers the node if the flags ask for it and the operator confirms.
pub(super) async fn run(recover: &Recover, profile: Option<&Path>, output: &Output) -> Result<()> {
    let dir = files::absolute(&recover.data_dir)?;
    let storage: Arc<dyn Storage> = Arc::new(OwnerKeepingStorage);
    // Each node of a cluster that encrypts has these files.
    if storage.list(&key_file::directory(&dir, PASSWORDS)).is_ok_and(|files| !files.is_empty()) {
        warn(FORGETS_KEYS);
    }

    let lost: BTreeSet<NodeId> = recover.lost_nodes.iter().copied().map(NodeId).collect();
    let of_one = if lost.is_empty() { Some(unsafe_recovery::examine(&storage, &dir, now())) } else { None };
    let of_one = match of_one {
        Some(Ok(loss)) if loss.others.is_empty() && recover.compare_with.is_empty() => {
            return alone(recover, &storage, &dir, &loss, output);
        }
        Some(Err(error))
            if !matches!(error, RecoverError::NothingLost { .. } | RecoverError::NotAlone { .. }) =>
        {
            return Err(Box::new(error).into());
        }
        of_one => of_one,
    };

    let evidence = survivor::evidence(recover, &storage, profile).await?;
    let left = majority::examine(&storage, &dir, now(), &lost, &evidence, &survivor::stopped(recover)?);
    let left = match (left, of_one) {
        (left, Some(Ok(loss))) => match unless_alone(&loss, left, &evidence)? {
            Some(left) => left,
            None => return alone(recover, &storage, &dir, &loss, output),
        },
        (Ok(left), _) => left,
        // The lost nodes may be learners of a group whose checkpoints are unreadable here.
        (Err(error @ RecoverError::MajorityLeft { .. }), _) => {
            let is_last =
                |loss: &Loss| evidence.is_empty() && loss.others.iter().all(|node| lost.contains(node));
            let loss = unsafe_recovery::examine(&storage, &dir, now()).ok().filter(is_last);
            return alone(recover, &storage, &dir, &loss.ok_or_else(|| Box::new(error))?, output);
        }
        (Err(RecoverError::NothingLost { .. }), Some(Err(error))) | (Err(error), _) => {
            return Err(Box::new(error).into());
        }
    };
    survivor::run(recover, &storage, &dir, &left, &lost, evidence, output)
}

/// Compares the only voter with the other nodes. Returns `None` if none of them has more. Otherwise each group
/// continues where most of it is, as after the loss of a majority.
fn unless_alone(
    loss: &Loss,
    left: std::result::Result<SurvivingNode, RecoverError>,
    evidence: &[ReplicaEvidence],
) -> Result<Option<SurvivingNode>> {
    survivor::check_all_compared(&loss.others, evidence)?;
    match (left, loss.overtaken_by(evidence)) {
        (Ok(left), ahead) => {
            let is_behind = left.groups.iter().any(|group| group.judge(evidence).longer.is_some());
            Ok((is_behind || ahead.is_some()).then_some(left))
        }
        (Err(RecoverError::NothingLost { .. }), None) => Ok(None),
        (Err(RecoverError::NothingLost { .. }), Some(ahead)) => {
            let last = loss.kept.get(&ahead.group).copied().unwrap_or_default().index;
            Err(CliError::LongerLogElsewhere { group: ahead.group, node: ahead.node, last })
        }
        (Err(error), _) => Err(Box::new(error).into()),
    }
}

/// Recovers a single node whose raft log is lost.
fn alone(
    recover: &Recover,
    storage: &Arc<dyn Storage>,
    dir: &Path,
    loss: &Loss,
    output: &Output,
) -> Result<()> {
    if !recover.accept_loss {
        print(dir, loss, false, output);
        return Ok(());
    }
    recover.confirm(&text(dir, loss, false))?;
    let loss = unsafe_recovery::accept_loss(storage, dir, now()).map_err(Box::new)?;
    print(dir, &loss, true, output);
    Ok(())
}
