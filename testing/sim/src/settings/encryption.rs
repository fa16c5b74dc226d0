//! Encryption at rest. Every even seed has it, whatever else the seed has drawn.

use std::ops::Range;

use super::{Focus, Settings};
use crate::chance::Chance;
use crate::keys::MASTERS_MAX;

/// The master keys of a run, and what the operator does with them.
#[derive(Clone, Debug, Default)]
pub struct EncryptionSettings {
    /// The numbers of the master keys that the nodes get now. Empty in a run without encryption.
    pub masters: Range<u8>,
    /// Whether the cluster is encrypted before its first channel.
    pub from_start: bool,
    /// Most rotations. Each one has a new master key.
    pub rotations: u8,
    /// Longest pause between two commands of the operator.
    pub pause_micros: u64,
}

impl EncryptionSettings {
    /// Whether the nodes have master keys.
    #[must_use]
    pub fn is_used(&self) -> bool {
        !self.masters.is_empty()
    }
}

impl Settings {
    pub(super) fn with_encryption(self, mut chance: Chance) -> Self {
        if !self.seed.is_multiple_of(2) {
            return self;
        }

        // These runs lose a group for good, so a later `enable` could never finish.
        let loses_group = matches!(self.focus, Some(Focus::SingleNode | Focus::LostMajority));
        let encryption = EncryptionSettings {
            masters: 0..1,
            from_start: loses_group || chance.one_in(5) && !self.mixes_releases,
            rotations: chance.pick(&[0, 1, 2, MASTERS_MAX - 1]).unwrap_or(0),
            pause_micros: self.storm_micros / chance.between(3, 8),
        };
        Self { encryption, ..self }
    }
}
