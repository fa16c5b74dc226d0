//! The partition into which an import or a restore copies records.
//!
//! A command must know where to continue, and must prove that the partition has the source's records. So this
//! module reads the log end, and compares the chains of the replicas with the chain of the source. A *chain* is
//! the running hash of a log's history, so equal chains prove equal records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{ChannelInfo, OffsetSpec, typed};
use tidelog_wire::ids::{Chain, LogId, NodeId, Offset};

use super::{History, SourceKeys, chain_text};
use crate::client::AdminClient;
use crate::error::{OperationError, Result};

/// Time limit for replicas to catch up after the last acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two requests to a replica that is behind.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Time between two requests for the list of replicas.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Which replicas to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaSelection {
    All,
    Leader,
}

/// The copy of a log.
#[derive(Clone, Debug)]
pub(crate) struct CopiedLog {
    pub(crate) channel: String,
    pub(crate) log: LogId,
    pub(crate) offsets: Range<Offset>,
    /// The offsets that it lacks, although the source had not removed them. They may be before, among or behind its own.
    pub(crate) lost: Vec<Range<Offset>>,
    /// The copied segments may be compacted up to this offset, whatever the checkpoints say. 0 if none is compacted.
    pub(crate) compacted_to: Offset,
}

/// The copies, by the log of their source.
pub(crate) type Copies = BTreeMap<LogId, CopiedLog>;

/// The partition that receives the records.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) client: AdminClient,
    pub(crate) channel: String,
    pub(crate) log: LogId,
    /// Whether the records come from an archive. No limit of the channel refuses those.
    pub(crate) is_restore: bool,
    /// `None` if the cluster does not encrypt.
    pub(crate) keys: Option<Arc<SourceKeys>>,
}

impl Target {
    /// The log end, as the leader knows it.
    pub(crate) async fn end(&self) -> Result<Offset> {
        Ok(self
            .client
            .call_leader(&self.channel, self.log, typed::offset_at(self.log, OffsetSpec::Latest))
            .await?)
    }

    /// Waits until the replicas have the records below `end`, and checks that their chain there proves `chain`.
    /// Returns the compared nodes, and their chain. It omits nodes that do not answer.
    pub(crate) async fn prove(
        &self,
        end: Offset,
        chain: Chain,
        of: ReplicaSelection,
    ) -> Result<(Vec<NodeId>, Chain)> {
        self.prove_with(self.client.channel(&self.channel).await?, History { end, chain }, of).await
    }

    /// As [`Target::prove`], and asks the replicas in `info` first. A channel may have thousands of partitions.
    pub(crate) async fn prove_with(
        &self,
        mut info: Arc<ChannelInfo>,
        History { end, mut chain }: History,
        of: ReplicaSelection,
    ) -> Result<(Vec<NodeId>, Chain)> {
        let deadline = self.client.now() + TIMEOUT;
        let mut compared = Vec::new();
        let mut asked_at = self.client.now();
        loop {
            if self.client.now() > asked_at + ASK_EVERY {
                info = self.client.channel(&self.channel).await?;
                asked_at = self.client.now();
            }

            let partition = info.partitions.iter().find(|partition| partition.log == self.log);
            let nodes = partition.map(|partition| match of {
                ReplicaSelection::All => partition.replicas.clone(),
                ReplicaSelection::Leader => partition.leader.into_iter().collect(),
            });
            let mut behind = false;

            for node in nodes.unwrap_or_default() {
                if compared.contains(&node) {
                    continue;
                }
                match self.client.call_node(node, typed::chain_at(self.log, end)).await {
                    Ok(found) if found == chain => compared.push(node),
                    Ok(found) if compared.is_empty() && Box::pin(self.proves(found, chain)).await? => {
                        chain = found;
                        compared.push(node);
                    }
                    Ok(found) => return Err(self.other(end, chain, found, node)),
                    Err(error) if error.refusal().is_some() => behind = true,
                    Err(error) if error.is_unavailable() => {}
                    Err(error) => return Err(error.into()),
                }
            }

            if !behind && !compared.is_empty() {
                return Ok((compared, chain));
            }
            if self.client.now() >= deadline {
                return Err(OperationError::NotCaughtUp { seconds: TIMEOUT.as_secs(), records: end.get() });
            }
            self.client.sleep(LOOK_EVERY).await;
        }
    }

    /// Checks that the leader, which has more records, has the same ones up to the end of `history`.
    pub(crate) async fn check_prefix(&self, History { end, chain }: History) -> Result<()> {
        let info = self.client.channel(&self.channel).await?;
        let leader =
            info.partitions.iter().find(|partition| partition.log == self.log).and_then(|found| found.leader);
        let Some(node) = leader else {
            return self.prove(end, chain, ReplicaSelection::Leader).await.map(drop);
        };
        match self.client.call_node(node, typed::chain_at(self.log, end)).await {
            Ok(found) if Box::pin(self.proves(found, chain)).await? => Ok(()),
            Ok(found) => Err(self.other(end, chain, found, node)),
            Err(error) if error.refusal().is_some() => Err(OperationError::SourceMismatch {
                channel: self.channel.clone(),
                log: self.log,
                offset: end,
                why: error.to_string(),
            }),
            Err(error) => Err(error.into()),
        }
    }

    fn other(&self, offset: Offset, expected: Chain, found: Chain, node: NodeId) -> OperationError {
        let expected = chain_text(expected);
        let found = chain_text(found);
        let why = format!("the chain is {expected} in the source and {found} on node {node}");
        OperationError::SourceMismatch { channel: self.channel.clone(), log: self.log, offset, why }
    }
}
