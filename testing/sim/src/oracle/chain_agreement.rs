//! **Chain agreement**: all sources report the same chain for the same offset of a log.
//!
//! The chain is a hash of the whole history of a log, so equal chains prove equal records
//! (ARCHITECTURE.md). The checker gets chains from acknowledgements, from readers, and from frames
//! in segment files. For a frame it also computes the chain from the batch bytes.

use std::collections::BTreeMap;

use tidelog_wire::ids::{Chain, LogId, Offset};

use super::{Result, holds};

/// The first reported chain for each end offset, and its source.
#[derive(Debug, Default)]
pub(crate) struct ChainAgreement {
    chains: BTreeMap<LogId, BTreeMap<Offset, (Chain, String)>>,
}

impl ChainAgreement {
    /// Checks the chain of `log` up to `end`. `source` says where it comes from.
    ///
    /// # Errors
    /// Another source reported a different chain.
    pub(crate) fn is(
        &mut self,
        log: LogId,
        end: Offset,
        chain: Chain,
        source: impl FnOnce() -> String,
    ) -> Result<()> {
        let chains = self.chains.entry(log).or_default();
        let Some((known, known_source)) = chains.get(&end) else {
            chains.insert(end, (chain, source()));
            return Ok(());
        };
        holds("chain agreement", *known == chain, || {
            let source = source();
            format!("log {log} up to {end}: chain {known} from {known_source}, but {chain} from {source}")
        })
    }

    /// Compares the chain in a frame header (`stored`) with the chain of the batch bytes
    /// (`computed`).
    ///
    /// # Errors
    /// They differ.
    pub(crate) fn computes(log: LogId, end: Offset, stored: Chain, computed: Chain, at: &str) -> Result<()> {
        holds("chain agreement", stored == computed, || {
            format!("log {log} up to {end}: {at} has chain {stored}, but its bytes give {computed}")
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    #[test]
    fn two_chains_at_one_offset_are_a_violation() {
        let mut checker = ChainAgreement::default();
        let mut is = |end, chain| checker.is(LOG, Offset(end), Chain(chain), || "a test".to_owned());
        assert_eq!(is(4, 1), Ok(()));
        assert_eq!(is(4, 1), Ok(()));
        assert_eq!(is(5, 2), Ok(()));
        assert!(is(4, 2).is_err());
        assert!(ChainAgreement::computes(LOG, Offset(4), Chain(1), Chain(2), "a test").is_err());
    }
}
