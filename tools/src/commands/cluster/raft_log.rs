//! `tidelog cluster move-raft-log`: changes where a stopped node has its raft log.
//!
//! The moves themselves are in `tidelog_engine::directory::raft_volume::moves`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueHint};
use serde_json::json;
use tidelog_engine::directory::raft_volume::{self, moves};
use tidelog_node::unsafe_recovery::RecoverError;

use crate::error::Result;
use crate::files;
use crate::output::Output;
use crate::owners::{self, OwnerKeepingStorage};
use crate::times::now;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("where").required(true).args(["to", "back", "volume_is_lost"]))]
pub(crate) struct MoveRaftLog {
    /// Data directory of the stopped node.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data_dir: PathBuf,
    /// Moves the raft log to this empty directory.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    to: Option<PathBuf>,
    /// Moves the raft log back into the data directory. The original stays in quarantine on the volume.
    #[arg(long)]
    back: bool,
    /// Gives up a volume that is lost for good. The node has then lost its raft log, and needs the
    /// other nodes or `cluster recover`.
    #[arg(long)]
    volume_is_lost: bool,
}

pub(super) fn run(asked: &MoveRaftLog, output: &Output) -> Result<()> {
    let data_dir = files::absolute(&asked.data_dir)?;
    let moved = match &asked.to {
        Some(dir) => {
            owners::hand_over_volume(dir, &data_dir)
                .map_err(files::failed(dir, "give it to the node's user"))?;
            moves::to_volume(&OwnerKeepingStorage, &data_dir, dir, now())
        }
        None if asked.back => moves::back(&OwnerKeepingStorage, &data_dir, now()),
        None => moves::give_up(&OwnerKeepingStorage, &data_dir, now()),
    };

    let volume = moved.and_then(|()| raft_volume::find(&OwnerKeepingStorage, &data_dir));
    let volume = volume.map_err(|error| Box::new(RecoverError::Open(error)))?;
    let log = volume.as_ref().unwrap_or(&data_dir).join(raft_volume::LOG);
    let has_log = files::exists(&log);
    let state =
        if has_log { format!("the raft log is in {}", log.display()) } else { "the raft log is lost".into() };
    let next = match &volume {
        Some(dir) => format!("set `raft.dir` to {}", dir.display()),
        None if asked.volume_is_lost => "name a new volume with --to, or remove `raft.dir`".to_owned(),
        None => "remove `raft.dir` from the configuration".to_owned(),
    };
    let json = json!({
        "data_dir": data_dir.display().to_string(),
        "raft_dir": volume.map(|dir| dir.display().to_string()),
        "has_raft_log": has_log,
    });
    output.show(&format!("{state}: {next}, then start the node"), &json);
    Ok(())
}
