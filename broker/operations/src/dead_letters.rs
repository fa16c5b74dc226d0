//! Lists, retries and discards the dead letters of one queue. A *queue* is the state of a share group for one
//! log, and a *dead letter* stands for a record that the share group has given up.
//!
//! An operator may interrupt these procedures, or run two at once. That is safe, because the procedures keep
//! no state. Each queue remembers its own dead letters, and ignores an offset that is not a dead letter.
//!
//! Not here: which queues a caller selects, and how it reports a queue that fails.

use tidelog_messages::protocol::{
    DEAD_LETTERS_PER_REQUEST_MAX, DeadLetterAction, DeadLetterInfo, SettleResult, typed,
};
use tidelog_state::queues::{DEAD_LETTERS_MAX, UNFINISHED_MAX};
use tidelog_wire::ids::{LogId, Offset};

use crate::client::AdminClient;
use crate::error::Result;

/// Most retries in one request. A leader refuses it unless the queue has space for all these records.
const RETRIES_MAX: usize = 256;

/// The dead letters of a share group in one log.
#[derive(Clone, Copy, Debug)]
pub struct DeadLetters<'a> {
    /// Sends the requests.
    pub client: &'a AdminClient,
    /// The name of the share group.
    pub group: &'a str,
    /// The name of the log's channel.
    pub channel: &'a str,
    /// The log of the queue.
    pub log: LogId,
}

impl DeadLetters<'_> {
    /// The first `max` dead letters from the offset `from` on. With `with_reports`, each has what its worker has
    /// reported, if the client may read the dead-letter channel.
    ///
    /// # Errors
    /// A request has failed. Nothing was changed.
    pub async fn list(self, mut from: Offset, max: usize, with_reports: bool) -> Result<Vec<DeadLetterInfo>> {
        let mut all = Vec::new();
        while all.len() < max {
            let count = u32::try_from(max - all.len()).unwrap_or(u32::MAX);
            let request = typed::dead_letters(self.group, self.log, from, count, with_reports);
            let page = self.client.call_leader(self.channel, self.log, request).await?;
            let Some(last) = page.last() else { break };
            from = Offset(last.offset.get().saturating_add(1));
            all.extend(page);
        }
        Ok(all)
    }

    /// The dead letter of the record at `offset`, if that has one.
    ///
    /// # Errors
    /// As [`DeadLetters::list`].
    pub async fn find(self, offset: Offset, with_reports: bool) -> Result<Option<DeadLetterInfo>> {
        let next = self.list(offset, 1, with_reports).await?;
        Ok(next.into_iter().find(|letter| letter.offset == offset))
    }

    /// Retries or discards the dead letters with these `offsets`, and adds them to `settled`.
    ///
    /// # Errors
    /// A request has failed. `settled` has the results of the requests before it.
    pub async fn settle(
        self,
        offsets: &[Offset],
        action: DeadLetterAction,
        settled: &mut SettleResult,
    ) -> Result<()> {
        let most = if action == DeadLetterAction::Retry { RETRIES_MAX } else { DEAD_LETTERS_PER_REQUEST_MAX };
        for offsets in offsets.chunks(most) {
            let request = typed::settle_dead_letters(self.group, self.log, offsets.to_vec(), action);
            let part = self.client.call_leader(self.channel, self.log, request).await?;
            settled.done.extend(part.done);
            settled.gone.extend(part.gone);
        }
        Ok(())
    }

    /// As [`DeadLetters::settle`], for all dead letters, a page at a time. The pages ascend, so it does not retry a record
    /// that dies again meanwhile. It ends after as many letters as a queue can have.
    ///
    /// # Errors
    /// As [`DeadLetters::settle`].
    pub async fn settle_all(self, action: DeadLetterAction, settled: &mut SettleResult) -> Result<()> {
        let mut from = Offset::ZERO;
        for _ in 0..(DEAD_LETTERS_MAX + UNFINISHED_MAX).div_ceil(DEAD_LETTERS_PER_REQUEST_MAX) {
            let page = self.list(from, DEAD_LETTERS_PER_REQUEST_MAX, false).await?;
            let offsets: Vec<Offset> = page.into_iter().map(|letter| letter.offset).collect();
            self.settle(&offsets, action, settled).await?;
            match offsets.last().filter(|_| offsets.len() >= DEAD_LETTERS_PER_REQUEST_MAX) {
                Some(last) => from = Offset(last.get().saturating_add(1)),
                None => break,
            }
        }
        Ok(())
    }
}
