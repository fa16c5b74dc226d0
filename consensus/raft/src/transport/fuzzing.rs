//! Entry points for the fuzz targets: the data of a peer that is decoded before it is trusted.

use tidelog_wire::ids::NodeId;

use super::frames::{self, FRAME_HEAD};
use super::hello::{HELLO_LEN, HelloFrame};

/// Length of a hello in bytes.
pub const HELLO_BYTES: usize = HELLO_LEN;
/// Length of a frame's head in bytes.
pub const HEAD_BYTES: usize = FRAME_HEAD;

/// Decodes a hello and encodes it again.
#[must_use]
pub fn hello(bytes: &[u8; HELLO_BYTES]) -> Option<Vec<u8>> {
    HelloFrame::decode(bytes).ok().map(|hello| hello.encode())
}

/// Decodes a frame's head, and returns the length of its message. `None` if it exceeds the limit.
#[must_use]
pub fn frame_length(head: [u8; HEAD_BYTES]) -> Option<usize> {
    frames::decode_head(head, NodeId(1)).ok().map(|(length, _)| length)
}

/// Decodes the head of a lane and encodes it again.
#[must_use]
pub fn lane(head: [u8; 4]) -> Option<[u8; 4]> {
    frames::lane_of(head).map(frames::lane_head)
}
