//! `tidelog restore`: copies a backup, or the newest state in an archive, into a running cluster.
//!
//! Not here: the steps of a restore (`tidelog_operations::restore`).

use std::path::PathBuf;
use std::sync::Arc;

use clap::{ArgGroup, Args, ValueHint};
use tidelog_archive::BackupName;
use tidelog_client::Client;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::as_cause;
use tidelog_operations::restore::{
    self, ChannelSelection, EndedTransactions, Options, RestoreLimit, RestoreReport, Scratch, Transactions,
};
use tidelog_operations::{CopiedPositions, OperationError, RestoredAccess};
use tidelog_wire::ids::{Generation, TimestampMs};

use crate::commands::backup::ArchiveFlags;
use crate::error::{CliError, Result};
use crate::online;
use crate::output::{Answer, Output, printable, row, table};
use crate::progress::{self, Bar};
use crate::times;
use crate::values::{channel_name, time, until};

/// The flags of `tidelog restore`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("chosen").args(["channels", "generation"]).multiple(true))]
pub(crate) struct Restore {
    #[command(flatten)]
    place: ArchiveFlags,
    /// Restores this backup. Default: the newest state in the archive.
    #[arg(long, value_name = "NAME")]
    backup: Option<BackupName>,
    /// Restores only this channel, also if it was deleted. Can be repeated. Default: everything that the
    /// cluster had.
    #[arg(long = "channel", value_name = "NAME", value_parser = channel_name)]
    channels: Vec<String>,
    /// Restores only the channel with this generation. A channel that was created again has a higher one.
    #[arg(long, value_name = "G")]
    generation: Option<u64>,
    /// Restores the one channel of --channel or --generation under this name, for example beside the original.
    #[arg(long = "as", value_name = "NAME", value_parser = channel_name, requires = "chosen")]
    new_name: Option<String>,
    /// Restores only records that were appended before a time, or that are below an offset: an offset, an
    /// age (90s, 15m, 6h, 7d), or a date with or without a time.
    #[arg(long, value_name = "TIME|OFFSET", value_parser = until)]
    until: Option<RestoreLimit>,
    /// When the cluster was lost: an age, or a date with a time. The newest state is complete only if the archive reaches to
    /// within three minutes of it. Default: now.
    #[arg(long, value_name = "TIME", value_parser = time)]
    lost_at: Option<TimestampMs>,
    /// Directory for temporary files. It needs space for four segments. Default: that of the system.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    scratch: Option<PathBuf>,
    /// Also restores the users, permissions, quotas and revocations that somebody has removed since an earlier restore.
    #[arg(long, conflicts_with = "chosen")]
    undo_removals: bool,
}

pub(crate) async fn run(restore: Restore, client: &Client, output: &Output) -> Result<()> {
    let Restore { place, backup, channels, generation, new_name, until, lost_at, scratch, undo_removals } =
        restore;
    let wanted = ChannelSelection { channels, generation: generation.map(Generation), new_name };
    let admin = online::admin(client);
    let options = Options { backup, wanted, until, lost_at, undo_removals };
    restore::check(&admin, &options).await?;

    let (archive, own) = place.open(client).await?;
    let dir = scratch.unwrap_or_else(std::env::temp_dir);
    let scratch = Scratch { storage: Arc::new(OsStorage), dir, next_number: fastrand::u64(..).into() };
    let bar = Arc::new(Bar(progress::steps(0, "restoring segments")));

    // The error of a request speaks only of that request.
    let mut restored = match restore::run(&admin, &archive, own, options, scratch, bar).await {
        Err(OperationError::Request(cause)) => {
            let state = "some channels, records and other state may be restored".to_owned();
            return Err(CliError::Incomplete { state, cause: cause.to_string() });
        }
        restored => restored?,
    };

    for line in &mut restored.missing {
        *line = as_cause(line);
    }
    output.print(&restored);
    Ok(restored.check()?)
}

impl Answer for RestoreReport {
    fn text(&self) -> String {
        let rows = self.partitions.iter().map(|log| {
            let [start, end] = log.offsets;
            let compared = log.compared.len();
            let time = log.covered.time_ms.map_or_else(|| "unknown".to_owned(), times::rfc3339);
            row(&[
                &log.channel,
                &log.partition,
                &start,
                &end,
                &log.covered.offset,
                &time,
                &log.chain,
                &compared,
                &log.removed,
                &log.lost,
            ])
        });

        let head = [
            "channel",
            "partition",
            "start",
            "end",
            "covered to",
            "covered until",
            "chain",
            "replicas",
            "removed by retention",
            "lost",
        ];

        let point =
            self.backup.as_ref().map_or("the newest state".to_owned(), |name| format!("backup {name}"));
        let mut lines = vec![format!("{point} of cluster {}", self.cluster), table(&head, rows)];
        if let Some(time) = self.covered_until().filter(|_| self.backup.is_none()) {
            lines.push(format!(
                "these partitions are covered until {}; later records may be lost",
                times::rfc3339(time)
            ));
        }

        lines.extend(self.deleted.iter().map(|channel| {
            format!("restored from the deleted channel {channel}, and not from a later one with that name")
        }));
        lines.extend(self.paused_mirrors.iter().map(|name| {
            format!("mirror {name} is paused: give the nodes {name}.properties, and run `tidelog mirror resume {name}`")
        }));
        lines.extend(self.left_out.iter().map(|what| format!("left out: {what}")));
        lines.extend(self.access.removed_access.iter().map(|what| {
            let what = printable(what);
            format!("left out: {what}, as far as somebody has removed that since an earlier restore")
        }));
        lines.extend(self.missing.iter().map(|what| format!("missing: {}", printable(what))));

        if let Some(Transactions { ended: EndedTransactions { committed, aborted }, may_be_torn }) =
            &self.transactions
        {
            lines.push(format!("open transactions, by partition: {committed} committed, {aborted} aborted"));
            lines.push(
                may_be_torn
                    .map_or("each transaction is restored completely or not at all".to_owned(), |why| {
                        format!("TRANSACTIONS MAY BE TORN: {why}")
                    }),
            );
        }

        lines.extend(self.may_lack_dead_letters.map(|why| format!("DEAD LETTERS MAY BE MISSING: {why}")));
        lines.extend(self.may_lack_results.map(|why| {
            format!(
                "READERS MAY BE AHEAD OF THEIR RESULTS: {why}; if a reader writes its results to another channel, check that \
                 they are there before you start it, or move it back (`tidelog group reset`, `tidelog cursor set`)"
            )
        }));
        lines.extend(self.positions.queues.queue_notes.iter().map(|note| format!("note: {note}")));

        let share_groups = self.positions.queues.share_groups;
        let CopiedPositions { cursors, consumer_groups, .. } = &self.positions;
        let RestoredAccess { users, rules, .. } = &self.access;
        let verdict =
            if self.complete { "restored, and verified by chain" } else { "NOT COMPLETE; restored the rest" };
        lines.push(format!(
            "{verdict}; also {cursors} cursors, {consumer_groups} consumer groups, {share_groups} share groups, {users} users and {rules} permissions"
        ));
        if self.access.quotas > 0 {
            lines.push(format!("{} quotas are in effect again", self.access.quotas));
        }

        if self.access.revocations > 0 {
            lines.push(format!("{} certificates are revoked again", self.access.revocations));
        }
        lines.join("\n")
    }
}
