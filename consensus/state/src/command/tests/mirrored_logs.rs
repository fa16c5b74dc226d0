//! Golden bytes of the commands for mirrored logs.

use super::*;
use crate::mirrors::{CopyNote, Halt, LogMode, LogsCommand, ModeChange, SourceFetch};

pub(super) fn golden() -> Vec<Golden> {
    let log = LogId { generation: Generation(4), partition: Partition(1) };
    let end = Offset(70);
    let source_end = Offset(77);
    let complete_at = Some(TimestampMs(1_000));
    let chain = Chain(3);
    let start = Offset(10);
    let gap_to = Offset(75);
    let copy =
        Box::new(SourceFetch { end, chain, start, gap_to, source_end, complete_at, is_unproven: true });
    let append_time = TimestampMs(2_000);
    let batches = Bytes::from_static(b"batches");
    let change = |mode| ModeChange { log, revision: 9, mode, epoch_base: 100, gap: Some(1_000), source_end };
    let changes = [LogMode::Writable, LogMode::ReadOnly, LogMode::Mirrored].map(change).into();
    let notes = [
        CopyNote::Progress { source_end, complete_at },
        CopyNote::Halt(Halt::new(1801, "why")),
        CopyNote::Resume,
        CopyNote::Unproven,
        CopyNote::Proven { end },
    ];

    let notes = notes.map(|note| (log, note)).into();
    vec![
        case!("format-2", "mirror-batches", Command::Mirror { log, append_time, copy, batches }),
        case!("format-2", "set-modes", Command::Mirrors(LogsCommand::SetModes { open: Vec::new(), changes })),
        case!("format-2", "note-copies", Command::Mirrors(LogsCommand::Note { notes })),
    ]
}
