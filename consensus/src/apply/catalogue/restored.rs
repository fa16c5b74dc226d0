//! Channels whose records are copied from elsewhere.
//!
//! A consumer that has read the source may continue here. It asks where its last leader epoch ends, to
//! learn whether the log still has the records up to its position. Copied records have epoch 0, and new
//! records have epochs above those of the source. So the answer is the end of the copied records.

use std::sync::Arc;

use tidelog_wire::ids::{Generation, LeaderEpoch, Offset, Partition};

use super::{Catalogue, START_OFFSET_MAX, count};
use crate::entry::{Beginning, LogEnd, NewChannel, Settings};
use crate::outcome::Refusal;

impl Catalogue {
    /// Creates a channel whose logs begin like their sources.
    pub(super) fn restore_channel(
        &mut self,
        new: NewChannel,
        settings: Settings,
        begins: &[Beginning],
        epoch_base: i32,
    ) -> Result<Generation, Refusal> {
        let (asked, max) = (count(begins.len()), new.partitions);
        if asked != max {
            return Err(Refusal::PartitionsOutOfRange { asked, max });
        }
        if let Some(begin) = begins.iter().find(|begin| begin.offset > START_OFFSET_MAX) {
            return Err(Refusal::StartOffsetOutOfRange { asked: begin.offset, max: START_OFFSET_MAX });
        }
        let generation = self.create_channel(new, Some(Offset::ZERO), settings)?;
        if let Some(channel) = Arc::make_mut(&mut self.channels).get_mut(&generation) {
            channel.epoch_base = channel.epoch_base.max(epoch_base);
            channel.last_epoch = LeaderEpoch(channel.epoch_base);
            let logs = (0_u32..).map(Partition).zip(begins);
            let moved = logs.filter(|(_, begin)| begin.offset > Offset::ZERO);
            for (partition, begin) in moved {
                channel.ends.insert(partition, LogEnd::at(begin.offset));
                channel.chains.insert(partition, begin.chain);
            }
        }
        Ok(generation)
    }
}
