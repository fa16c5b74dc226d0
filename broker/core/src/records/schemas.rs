//! People cannot read keys and values that are encoded with a schema. This module shows them as JSON.
//!
//! The broker knows neither the formats nor the schema registry. A server that has the address of a registry
//! gives the broker an implementation of [`Schemas`]. Decoding only adds a view for people: it changes no
//! record, and no append or fetch waits for it.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
pub use tidelog_messages::protocol::DecodedPart;

use super::Records;

/// The part of a record that is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordPart {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl RecordPart {
    /// The name of the header that can name the schema of this part.
    #[must_use]
    pub const fn schema_header(self) -> &'static [u8] {
        match self {
            Self::Key => b"__key_schema_id",
            Self::Value => b"__value_schema_id",
        }
    }
}

/// The schemas of a registry.
pub trait Schemas: fmt::Debug + Send + Sync {
    /// Returns a decoder for one page of a search. It limits how often and how long that page asks the registry.
    fn decoder(self: Arc<Self>) -> Box<dyn Decoder>;
}

/// Decodes the records of one page of a search.
pub trait Decoder: Send {
    /// Returns `None` if neither `bytes` nor `header` name a schema. `header` is the value of the last header with
    /// the name [`RecordPart::schema_header`].
    ///
    /// The future computes, so await it where it may block its thread. It waits only for a schema that is not
    /// cached.
    fn decode<'a>(
        &'a mut self,
        part: RecordPart,
        bytes: &'a [u8],
        header: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Option<DecodedPart>>;
}

impl Records<'_> {
    /// From now on, this node shows and searches records with `schemas`, or without any.
    pub fn decode_with(self, schemas: Option<Arc<dyn Schemas>>) {
        *self.shared.schemas.lock() = schemas;
    }

    /// Returns `None` if this node has no registry.
    pub(crate) fn decoder(self) -> Option<Box<dyn Decoder>> {
        self.shared.schemas.lock().clone().map(Schemas::decoder)
    }
}
