//! Requests that name the type of their answer.
//!
//! [`Request`] and [`Answer`] are the form on the wire, where any answer could follow any request. Each function of this
//! module builds one request, and knows the answer that belongs to it. So a caller gets the content of the answer, and
//! never unpacks it: `typed::trim(log, to)` is a [`TypedRequest<Offset>`].
//!
//! Not here: finding the node, retries and time limits. The sender of a request does that.

/// The function that takes the `$content` from an answer of the form `$answer`.
macro_rules! content {
    ($answer:pat => $content:expr) => {
        |answer| if let $answer = answer { Some($content) } else { None }
    };
}

mod access;
mod channels;
mod cluster;
mod groups;
mod mirrors;
mod monitoring;
mod settings;

use bytes::Bytes;

pub use access::*;
pub use channels::*;
pub use cluster::*;
pub use groups::*;
pub use mirrors::*;
pub use monitoring::*;
pub use settings::*;

use super::{Answer, Outcome, Request, UnexpectedAnswer};

/// A request whose answer contains a `T`.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is sent"]
pub struct TypedRequest<T> {
    request: Request,
    payload: Bytes,
    content: fn(Answer) -> Option<T>,
}

impl<T> TypedRequest<T> {
    fn new(request: Request, content: fn(Answer) -> Option<T>) -> Self {
        Self { request, payload: Bytes::new(), content }
    }

    fn with_payload(self, payload: Bytes) -> Self {
        Self { payload, ..self }
    }

    /// The request in its form on the wire.
    #[must_use]
    pub const fn request(&self) -> &Request {
        &self.request
    }

    /// Its payload. Most requests have an empty one.
    #[must_use]
    pub const fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// The content of `answer`, or `None` if it is the answer to another kind of request.
    #[must_use]
    pub fn content_of(&self, answer: Answer) -> Option<T> {
        (self.content)(answer)
    }

    /// As [`TypedRequest::call`], for a sender that takes no payload.
    ///
    /// # Errors
    /// That of `send`, or [`UnexpectedAnswer`].
    ///
    /// # Panics
    /// If the request has a payload, which would be lost.
    pub async fn call_without_payload<E, F>(self, send: impl FnOnce(Request) -> F) -> Result<T, E>
    where
        E: From<UnexpectedAnswer>,
        F: Future<Output = Result<Answer, E>>,
    {
        assert!(self.payload.is_empty(), "this sender cannot take the payload of {}", self.request.name());
        self.call(|request, _| send(request)).await
    }

    /// Passes the request and its payload to `send`, and returns the content of the answer.
    ///
    /// # Errors
    /// That of `send`, or [`UnexpectedAnswer`].
    pub async fn call<E, F>(self, send: impl FnOnce(Request, Bytes) -> F) -> Result<T, E>
    where
        E: From<UnexpectedAnswer>,
        F: Future<Output = Result<Answer, E>>,
    {
        let Self { request, payload, content } = self;
        let unexpected = UnexpectedAnswer {
            node: None,
            what: request.description(),
            outcome: Outcome::unanswered(&request),
        };
        let answer = send(request, payload).await?;
        Ok(content(answer).ok_or(unexpected)?)
    }
}

/// A request that changes something, and whose answer is [`Answer::Done`].
pub fn done(request: Request) -> TypedRequest<()> {
    TypedRequest::new(request, content!(Answer::Done => ()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

    use super::*;
    use crate::protocol::RequestError;

    const LOG: LogId = LogId { generation: Generation(3), partition: Partition(1) };

    fn answered<T>(request: TypedRequest<T>, answer: Answer) -> Result<T, RequestError> {
        let call = pin!(request.call(|_, _| std::future::ready(Ok(answer))));
        let Poll::Ready(result) = call.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("the answer is ready")
        };
        result
    }

    #[test]
    fn a_call_returns_the_content_of_its_answer() {
        let trimmed = Answer::Trimmed { log_start: Offset(7) };
        assert_eq!(answered(trim(LOG, Offset(7)), trimmed), Ok(Offset(7)));
    }

    #[test]
    fn an_answer_of_another_kind_leaves_only_a_change_in_doubt() {
        let of_change = answered(trim(LOG, Offset(7)), Answer::Done).unwrap_err();
        assert!(of_change.message.starts_with("E3118"), "{of_change}");
        assert_eq!(of_change.outcome(), Outcome::Unknown);

        let of_read = answered(settings("orders"), Answer::Done).unwrap_err();
        assert_eq!(of_read.outcome(), Outcome::NotCommitted);
    }
}
