//! An archived segment file of which only some pieces are here.
//!
//! The engine reads it like a local file. If it needs a piece that is not here, the read returns
//! [`missing_piece`]. The caller fetches the piece, adds it and repeats the call.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::storage::{File, Position};
use tidelog_wire::lengths::{narrow, wide};

use crate::names::PIECE_BYTES;

/// The bytes of a piece.
#[derive(Clone, Debug)]
pub(super) enum Piece {
    /// Just fetched.
    Memory(Bytes),
    /// From the cache. The file stays readable if the cache removes it meanwhile.
    Cached(Arc<dyn File>),
}

/// A read needs this piece.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("piece {0} is not here")]
struct Missing(u32);

/// The piece that a failed read needs.
pub(super) fn missing_piece(error: &io::Error) -> Option<u32> {
    error.get_ref()?.downcast_ref::<Missing>().map(|missing| missing.0)
}

/// A segment file with some of its pieces.
#[derive(Debug)]
pub(super) struct PieceFile {
    pub(super) len: u64,
    pub(super) pieces: BTreeMap<u32, Piece>,
}

impl File for PieceFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, position: Position, mut buf: &mut [u8]) -> io::Result<()> {
        let mut at = position.get();
        if at.saturating_add(wide(buf.len())) > self.len {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        while !buf.is_empty() {
            let number = number_at(at);
            let piece = self.pieces.get(&number).ok_or_else(|| io::Error::other(Missing(number)))?;
            let within = at % PIECE_BYTES;
            let step = narrow(PIECE_BYTES.saturating_sub(within)).min(buf.len());
            let (part, rest) = buf.split_at_mut(step);
            match piece {
                Piece::Cached(file) => file.read_at(Position(within), part)?,
                Piece::Memory(bytes) => {
                    let begin = narrow(within);
                    let bytes = bytes.get(begin..begin.saturating_add(step));
                    part.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
                }
            }
            buf = rest;
            at += wide(step);
        }
        Ok(())
    }

    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        let (number, within) = (number_at(position.get()), position.get() % PIECE_BYTES);
        if within.saturating_add(wide(len)) <= PIECE_BYTES
            && let Some(Piece::Cached(file)) = self.pieces.get(&number)
        {
            return file.read(Position(within), len);
        }
        let mut bytes = vec![0; len];
        self.read_at(position, &mut bytes)?;
        Ok(bytes)
    }

    fn write_at(&self, _: Position, _: &[&[u8]]) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The piece that contains a position.
pub(super) fn number_at(position: u64) -> u32 {
    u32::try_from(position / PIECE_BYTES).unwrap_or(u32::MAX)
}
