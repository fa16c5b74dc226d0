//! Operators want to know which logs fill the disk of a node. This module reads the sizes of this node's logs
//! from the metadata of their files.

use tidelog_engine::log::LogReader;
use tidelog_messages::access::Operation;
use tidelog_wire::ids::{LogId, Partition};

use super::Records;
use crate::error::{BrokerError, not_ready};

/// The size of a log of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSize {
    /// The name of its channel.
    pub channel: String,
    /// The log.
    pub log: LogId,
    /// Bytes of its files.
    pub bytes: u64,
}

impl Records<'_> {
    /// Returns the sizes of this node's logs that are `wanted`, by channel and partition. Reads the
    /// metadata of each file, so the requests take turns.
    pub async fn log_sizes(
        self,
        wanted: impl Fn(&str, Partition) -> bool,
    ) -> Result<Vec<LogSize>, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let handle = self.context.open()?;
        let catalogue = handle.catalogue();
        let mut readers: Vec<(String, Partition, LogReader)> = Vec::new();
        for channel in catalogue.channels() {
            let logs = channel.logs().filter(|(log, _)| wanted(&channel.name, log.partition));
            let here = logs.filter_map(|(log, _)| Some((log.partition, handle.reader(log)?)));
            readers.extend(here.map(|(partition, reader)| (channel.name.clone(), partition, reader)));
        }

        readers.sort_unstable_by(|left, right| (&left.0, left.1).cmp(&(&right.0, right.1)));
        let busy = || not_ready!("the sizes of logs");
        let turn =
            self.context.turn(&self.shared.verifying, self.context.deadline()).await.ok_or_else(busy)?;
        let measure = move || {
            let size = |(channel, _, reader): (String, Partition, LogReader)| LogSize {
                channel,
                log: reader.log(),
                bytes: reader.file_bytes(),
            };
            let sizes = readers.into_iter().map(size).collect();
            drop(turn);
            sizes
        };
        self.context.effects().blocking(async move { measure() }).await.map_err(|_| busy())
    }
}
