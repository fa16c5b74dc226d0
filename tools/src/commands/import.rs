//! `tidelog import`: imports records into a channel.
//!
//! **From data directories** of an embedded engine or of nodes: creates the channel like its source, and copies
//! every batch with its offsets and its producer. So cursors keep their meaning, and the chain of each log is
//! that of the source (`directory`).
//!
//! **From a stream** of lines, as in `produce`: there is no chain to compare. If the input is a file, the import
//! reads all records back and compares them with the file (`stream`).
//!
//! Both can be interrupted and repeated. The records that a partition already has must be the beginning of the
//! source. The import verifies that, by chain or record by record, and continues after them. The partition must
//! have no other writer: the import notices a foreign record and stops before it appends anything after it.

mod directory;
mod reading;
mod source;
mod stream;
pub(crate) mod transactions;

use std::path::PathBuf;

use clap::{Args, ValueHint};
use tidelog_client::Client;
use tidelog_wire::ids::Generation;

use crate::commands::produce::input::KeyColumn;
use crate::error::Result;
use crate::output::Output;
use crate::values::{channel_name, delimiter};
use source::Source;

/// The flags of `tidelog import`.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Name of the channel. With --data-dir, the import creates it.
    #[arg(value_parser = channel_name)]
    channel: String,
    /// Data directory of an embedded engine that no process uses, or a copy of any data directory. Can be repeated,
    /// if several nodes have the partitions of the channel. Of several copies of a partition, the newest is used.
    #[arg(long = "data-dir", value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with_all = ["file", "partition"])]
    data_dirs: Vec<PathBuf>,
    /// Which channel of the directories to import. Default: the one with this name, or the only one.
    #[arg(long, value_name = "G", requires = "data_dirs")]
    generation: Option<u64>,
    /// Skips damaged ranges and missing partitions, and lists them. Without this flag, they stop the import.
    /// First check whether a copy can repair them (`tidelog segment repair`).
    #[arg(long, requires = "data_dirs")]
    skip_damaged: bool,
    /// File with one record per line. Default, or `-`: standard input.
    #[arg(long, value_name = "F", value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,
    /// Partition to import lines into. It must have no other writer during the import.
    #[arg(long, value_name = "P", default_value_t = 0)]
    partition: u32,
    /// Column that contains the record's key, from 1.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000), conflicts_with = "data_dirs")]
    key_column: Option<u32>,
    /// Separator of the columns: one byte, or `\t` for a tab.
    #[arg(long, value_name = "C", default_value = ",", requires = "key_column", value_parser = delimiter)]
    delimiter: u8,
}

pub(crate) async fn run(import: Import, client: &Client, output: &Output) -> Result<()> {
    let Import { channel, data_dirs, generation, skip_damaged, .. } = import;
    if data_dirs.is_empty() {
        let key = import.key_column.map(|column| KeyColumn { column, delimiter: import.delimiter });
        output.print(
            &Box::pin(stream::import(client, channel, import.partition, import.file.as_deref(), key)).await?,
        );
        return Ok(());
    }
    let (source, generation) = (Source::open(&data_dirs)?, generation.map(Generation));
    Box::pin(directory::import(client, channel, source, generation, skip_damaged)).await?.report(output)
}
