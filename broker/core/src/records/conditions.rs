//! A writer wants its batch stored only if nobody else has written. The broker finds the offset at which the
//! batch expects the log to end, and puts that offset into the raft entry. Each replica compares it with the
//! log when it applies the entry, so the condition holds through changes of the leader.
//!
//! A Kafka client names offsets in headers of its records. Other applications pass on headers that they do
//! not know, so these headers count only in a channel with `conditional.append.enable`. The leader's copy of
//! the catalogue (the replicated channels and their settings) may not have that setting yet. So the leader
//! catches up before it ignores such a header.
//!
//! No other protocol looks at these headers. So mirrors, imports, restores and dead letters copy them like
//! any other. Of these, only `tidelog mirror copy-tail` writes with Kafka's protocol. The front-end
//! recognizes its client id, and ignores the headers for it.
//!
//! Not here: reading the headers ([`HeaderCondition`]), and the test itself ([`Command::AppendIf`](tidelog_state::command::Command)).

use tidelog_messages::protocol::Condition;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::{EXPECTED_OFFSET, HeaderCondition};

use super::batches::CheckedBatch;
use super::{Records, unanswered};
use crate::error::{BrokerError, not_ready};

/// How recent the settings are, by which the leader decides about the headers of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Freshness {
    /// The request has not needed a catch-up so far.
    #[default]
    Unchecked,
    /// As `Unchecked`, but the client cannot repeat its request. So the leader repeats a failed catch-up.
    Awaited,
    /// The catalogue has every change from before the request.
    Current,
    /// The catch-up has failed.
    Unknown,
}

impl Records<'_> {
    /// The offset at which `log` must end for this batch. `None` if it has no condition.
    pub(super) async fn expected_end(
        self,
        log: LogId,
        batch: &CheckedBatch,
        condition: Option<Condition>,
        freshness: &mut Freshness,
    ) -> Result<Option<Offset>, BrokerError> {
        let demanded = match (condition, batch.header_condition()) {
            (Some(Condition::EndsAt(end)), _) => HeaderCondition::EndsAt(end),
            (Some(Condition::InHeaders), Some(demanded))
                if Box::pin(self.tests_headers(log, freshness)).await? =>
            {
                demanded
            }
            (Some(Condition::InHeaders) | None, _) => return Ok(None),
        };
        if batch.transactional().is_some() {
            let reason = "its batch belongs to a transaction, which may still abort".to_owned();
            return Err(BrokerError::InvalidCondition {
                reason,
                next: "use a producer without a transactional id",
            });
        }
        end_of(demanded).map(Some)
    }

    async fn tests_headers(self, log: LogId, freshness: &mut Freshness) -> Result<bool, BrokerError> {
        if !self.enables_conditions(log)? {
            *freshness = self.refresh(*freshness).await;
        }

        let is_enabled = self.enables_conditions(log)?;
        if !is_enabled && *freshness != Freshness::Current {
            return Err(not_ready!(
                "the setting `conditional.append.enable` on node {}",
                self.context.node()
            ));
        }
        Ok(is_enabled)
    }

    async fn refresh(self, freshness: Freshness) -> Freshness {
        let has_caught_up = match freshness {
            Freshness::Unchecked => self.context.catch_up_catalogue().await,
            Freshness::Awaited => unanswered::catch_up_catalogue(self).await,
            Freshness::Current | Freshness::Unknown => return freshness,
        };
        if has_caught_up { Freshness::Current } else { Freshness::Unknown }
    }

    fn enables_conditions(self, log: LogId) -> Result<bool, BrokerError> {
        let catalogue = self.context.open()?.catalogue();
        let channel = catalogue.channel_of(log.generation);
        Ok(channel.is_some_and(|channel| catalogue.settings(channel).tests_conditions()))
    }
}

fn end_of(demanded: HeaderCondition) -> Result<Offset, BrokerError> {
    match demanded {
        HeaderCondition::EndsAt(end) => Ok(end),
        HeaderCondition::Malformed { record } => Err(BrokerError::InvalidCondition {
            reason: format!(
                "the header `{EXPECTED_OFFSET}` of record {record} is not a number of 1 to 19 digits"
            ),
            next: "write the offset as decimal text",
        }),
        HeaderCondition::Contradictory { record, offset } => Err(BrokerError::InvalidCondition {
            reason: format!(
                "record {record} of the batch expects offset {offset}, which contradicts its place or another header \
                 `{EXPECTED_OFFSET}`"
            ),
            next: "give consecutive records consecutive offsets, and wait for their result before you send others",
        }),
    }
}
