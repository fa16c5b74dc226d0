//! Kafka's protocol: decodes requests and encodes responses.
//!
//! ```text
//! length prefix -> frame_bytes -> frame -> decode_header -> decode_request -> Request
//!                                          Response -> encode_response -> bytes for the socket
//! ```
//!
//! [`messages`] declares all messages with their fields and versions in one table. The decoder is
//! safe for bytes from anyone:
//! - [`frame_bytes`] checks the size of a frame before memory is allocated for it.
//! - Each length and count is compared with the rest of the frame before memory is allocated.
//! - All array elements of a message share a memory limit,
//!   [`KAFKA_ELEMENTS_BYTES_MAX`](tidelog_wire::limits::KAFKA_ELEMENTS_BYTES_MAX).
//! - There is no recursion: the table limits the depth.
//!
//! Record batches are slices of the frame. [`Batch`](tidelog_wire::batch::Batch) checks their content.

mod api;
pub mod bindings;
mod error;
mod error_code;
mod field;
mod frame;
pub mod messages;
mod reader;
mod table;
#[cfg(test)]
mod tests;
mod writer;

pub use api::{ApiKey, Request, Response, api_versions_response, supported};
pub use error::DecodeError;
pub use error_code::ErrorCode;
pub use frame::{
    RequestHeader, decode_header, decode_request, decode_response, encode_request, encode_request_parts,
    encode_response, encode_response_parts, frame_bytes,
};
pub use messages::*;

/// The client id of a mirror. Its source shows this name in its logs, and can give it a quota. `copy-tail` gives records other
/// offsets, so a node does not test the conditions in the headers of this client.
pub const MIRROR_CLIENT_ID: &str = "tidelog-mirror";
