//! Searches: reads of a whole channel, in which the nodes filter and decode the records.

use tidelog_messages::protocol::{Search, SearchPage, typed};
use tidelog_wire::ids::Incarnation;
use tokio::time::Instant;

use crate::client::{Call, Client, Target};
use crate::error::ClientError;

/// A page with a larger record and its JSON might not fit into a frame.
const RECORD_BYTES_MAX: u32 = 1 << 20;

impl Client {
    /// The origin of the cluster, for [`Search::token`] and [`Search::resume`]. `None` until a member has answered a request.
    #[must_use]
    pub fn origin(&self) -> Option<Incarnation> {
        self.cluster.dialer.origin.get().copied()
    }

    /// Takes one step of a search, and moves its position behind the page. Repeat the call until
    /// [`SearchPage::left`] is 0. Then [`SearchPage::is_complete`] says whether the nodes could read everything.
    ///
    /// A record above 1 MiB comes as excerpts. A [`Consumer`](crate::Consumer) reads all of it.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example after the deletion of the channel; [`ClientError::Timeout`]. The position
    /// has not moved then, nor if the call is cancelled.
    pub async fn search(&self, search: &mut Search) -> Result<SearchPage, ClientError> {
        let record_bytes_max = search.record_bytes_max.min(RECORD_BYTES_MAX);
        let request = typed::search_step(Search { record_bytes_max, ..search.clone() });
        // The node itself waits for elections and for other nodes, before it reports a partition as unavailable.
        let attempt = 2 * self.cluster.options.request_timeout;
        let call = Call {
            attempt,
            deadline: Instant::now() + 2 * attempt,
            ..self.call_of(Target::Any, request.request())
        };
        let page = self.ask_with(&request, call).await?;
        search.position = Some(page.position.clone());
        Ok(*page)
    }
}
