//! Opens a data directory with arbitrary files, in both modes.
//!
//! Corrects checksums if the input requests it. If the directory opens, its logs must be readable,
//! accept appends, and be the same after the next start.
#![no_main]

use std::path::PathBuf;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::segment::LogTag;
use tidelog_fuzz::check::{Trust, recovered};
use tidelog_fuzz::work::Model;
use tidelog_fuzz::{CLUSTER, LOGS, checksums, data, formatted, settle, write};

/// Most files per input.
const FILES_MAX: usize = 8;

#[derive(Arbitrary, Debug)]
struct Case {
    embedded: bool,
    files: Vec<(FileLocation, Vec<u8>)>,
}

/// Location of a file, and how to transform its bytes.
#[derive(Arbitrary, Debug)]
enum FileLocation {
    Segment { log: bool, base: u8, fixed: bool },
    InLog { log: bool, name: u8 },
    Checkpoint { group: bool, index: u8, fixed: bool },
    Quarantine { number: u8, ending: u8 },
    Identity { second: bool },
    Other { name: u8 },
}

impl FileLocation {
    fn path(&self) -> PathBuf {
        let below = match self {
            Self::Segment { log, base, .. } => {
                let log = LOGS[usize::from(*log)];
                format!("logs/{}/{}/{base:020}.seg", log.generation, log.partition)
            }
            Self::InLog { log, name } => {
                let log = LOGS[usize::from(*log)];
                format!("logs/{}/{}/{name}", log.generation, log.partition)
            }
            Self::Checkpoint { group, index, .. } => {
                format!("checkpoints/{}/{index:020}-{:020}.ckpt", u8::from(*group), 1)
            }
            Self::Quarantine { number, ending } => {
                let ending = ["piece", "note", "tmp"][usize::from(*ending) % 3];
                format!("quarantine/{number:010}-00000000001000-x.{ending}")
            }
            Self::Identity { second } => format!("identity/{}", if *second { "b" } else { "a" }),
            Self::Other { name } => ["reserve", "votes", "logs/x", "logs/9/x", "logs/9/4294967296/0", "lost"]
                [usize::from(*name) % 6]
                .to_owned(),
        };
        data().join(below)
    }

    /// Returns the content of the file: the input, optionally with corrected checksums.
    fn bytes(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Segment { log, base, fixed: true } => {
                let id = LOGS[usize::from(*log)];
                let mut head = b"TIDESEGM\x01\0\0\0".to_vec();
                head.extend_from_slice(&id.partition.get().to_le_bytes());
                head.extend_from_slice(&CLUSTER.0.to_le_bytes());
                head.extend_from_slice(&id.generation.get().to_le_bytes());
                head.extend_from_slice(&u64::from(*base).to_le_bytes());
                head.resize(80, 0);
                head.append(&mut bytes);

                let tag = LogTag::of(CLUSTER, id).0.to_le_bytes();
                for position in checksums::frames(&head) {
                    head[position + 40..position + 48]
                        .copy_from_slice(&[tag[0], tag[1], tag[2], tag[3], 1, 0, 0, 0]);
                }
                checksums::segment(&mut head);
                head
            }
            Self::Checkpoint { fixed: true, .. } => {
                let mut head = b"TIDECKPT\x01\0\0\0".to_vec();
                head.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
                head.append(&mut bytes);
                head.extend_from_slice(&[0; 4]);
                checksums::checkpoint(&mut head);
                head
            }
            Self::Segment { fixed: false, .. }
            | Self::Checkpoint { fixed: false, .. }
            | Self::InLog { .. }
            | Self::Quarantine { .. }
            | Self::Identity { .. }
            | Self::Other { .. } => bytes,
        }
    }
}

fuzz_target!(|case: Case| {
    let mode = if case.embedded { Mode::Embedded } else { Mode::Consensus };
    let disk = formatted();
    for (place, bytes) in case.files.into_iter().take(FILES_MAX) {
        let bytes = place.bytes(bytes);
        write(&disk, &place.path(), &bytes);
    }
    settle(&disk);
    recovered(&disk, mode, &mut Model::default(), Trust::Itself);
});
