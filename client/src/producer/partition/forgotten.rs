//! Continues after the log has forgotten the producer.
//!
//! If the log does not know the producer of the oldest batch, it cannot append any later one. So all
//! batches in flight can begin again at sequence 0, with a new producer id.

use std::time::Duration;

use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::protocol::{ErrorCode, ErrorReply};

use super::{Setback, Task, sequence_after};

/// A log that forgets a producer within this time may also have stored and forgotten its oldest batch.
const RECENT: Duration = Duration::from_secs(600);

impl Task {
    /// Whether `reply` to the oldest batch shows that the log has forgotten the producer before that batch.
    pub(super) fn may_begin_again(&self, reply: &ErrorReply) -> bool {
        let is_uncertain = self.flights.front().is_some_and(|oldest| oldest.uncertain);
        let was_known = self.acknowledged.is_some_and(|at| at.elapsed() < RECENT);
        matches!(reply.code, ErrorCode::UnknownProducer) && !(is_uncertain && was_known)
    }

    /// Gives all batches in flight a new producer id.
    pub(super) async fn begin_again(&mut self) -> Setback {
        let Some(oldest) = self.flights.front() else { return Setback::Again(Duration::ZERO) };
        let (id, epoch) = match self.shared.client.init_producer(oldest.deadline).await {
            Ok(minted) => minted,
            Err(error) => return Setback::Final(error),
        };
        (self.producer, self.next_sequence) = (Some((id, epoch)), 0);
        for flight in &mut self.flights {
            flight.batch =
                flight.batch.with_producer(ProducerStamp { id, epoch, first_sequence: self.next_sequence });
            self.next_sequence = sequence_after(self.next_sequence, flight.batch.count());
        }
        Setback::Again(Duration::ZERO)
    }
}
