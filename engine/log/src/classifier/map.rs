//! Labels every byte of one segment file, so that tools can show and repair the whole file.
//!
//! The parts of the map are the header, the frames (stored batches) and the gaps between valid frames that
//! `super::scan` has found, the index and the footer. The parts follow each other without holes, and their
//! lengths add up to the length of the file. A property test checks this with random damage.

use std::io;
use std::ops::Range;

use tidelog_wire::lengths::{narrow, wide};

use super::header::{HeaderObservation, examine};
use super::label::{DamageCause, Label, Part, SegmentMap};
use super::scan::{Gap, Piece, Scan};
use super::table::{MarkSide, Observation, RecoveryAction};
use super::{Context, Detail, DurableMark, evidence};
use crate::segment::LogTag;
use crate::segment::footer::{FOOTER_BYTES, Footer, FooterFault};
use crate::segment::frame::FrameFault;
use crate::segment::header::{FIRST_FRAME, HeaderFault, SegmentHeader};
use crate::segment::sealed::load_sealed;
use crate::segment::summary::Summary;
use crate::segment::walk::VerifiedFrame;
use crate::storage::{File, Position, is_zeros};

/// Labels every byte of `file`.
///
/// # Errors
/// I/O errors of the file. Every possible content gets labels.
pub fn map(file: &dyn File, context: &Context) -> io::Result<SegmentMap> {
    let len = file.len()?;
    let seen = examine(file, context)?;
    let mut context = *context;
    let mut header = None;
    let fault = match seen {
        HeaderObservation::Own(own) => {
            header = Some(own);
            None
        }
        HeaderObservation::Broken(fault) => Some(DamageCause::Header(fault)),
        HeaderObservation::Overwritten { by, first_frame } => {
            if let DurableMark::AtLeast(mark) = &mut context.mark {
                *mark = (*mark).max(first_frame);
            }
            Some(DamageCause::Overwritten { log: by.log, base: by.base })
        }
        HeaderObservation::NewerFormat { found } => {
            let why = DamageCause::Header(HeaderFault::UnknownFormat { found });
            return Ok(wholly_foreign(len, None, why, &context));
        }
        HeaderObservation::Ambiguous { by: other, .. }
        | HeaderObservation::Misplaced(other)
        | HeaderObservation::ForeignCluster(other) => {
            let why = DamageCause::OtherSegment { cluster: other.cluster, log: other.log, base: other.base };
            return Ok(wholly_foreign(len, Some(other), why, &context));
        }
    };

    let guess = evidence::first_frame(file, len)?;
    let owner = match (context.cluster, context.log, &header) {
        (Some(cluster), Some(log), _) => Some(LogTag::of(cluster, log)),
        (_, _, Some(header)) => Some(LogTag::of(header.cluster, header.log)),
        (_, _, None) => guess.map(|(tag, _)| tag),
    };

    // No frame has the tag 0 of an unknown log.
    let tag = owner.unwrap_or(LogTag(0));
    let footer = match load_sealed(file, tag)? {
        Err(fault @ FooterFault::UnknownFormat { .. }) => {
            return Ok(wholly_foreign(len, header, DamageCause::Footer(fault), &context));
        }
        footer => footer.ok().map(|(footer, _)| footer),
    };

    let base = context.base.or(header.map(|header| header.base)).or(guess.map(|(_, base)| base));
    context.base = Some(base.unwrap_or_default());
    context.chain_start = header.map(|header| header.chain_start).or(context.chain_start);

    let parts = Vec::new();
    let mut mapping = MapBuilder { file, context, tag, len, footer, parts, lacks: None, consensus: None };
    mapping.push(0..len.min(FIRST_FRAME.get()), fault.clone().map_or(Label::Header, Label::damage));

    let mut scan = Scan::new(file, tag, &mapping.context, footer)?;
    while let Some(piece) = scan.next_piece()? {
        match piece {
            Piece::Frame(walked) => mapping.frame(&walked),
            Piece::Gap(gap) => mapping.gap(gap, scan.summary())?,
        }
    }

    let (mut summary, mark) = scan.finish();
    mapping.rest(&summary)?;
    if let Some(why) = fault.filter(|_| mapping.is_torn_whole(&summary, mark)) {
        summary = Summary::new(summary.base, mapping.context.chain_start.unwrap_or_default());
        mapping.lacks = None;
        mapping.parts.clear();
        mapping.push(0..len, Label::TornTail { why });
    }
    mapping.finish(header, owner, summary)
}

fn wholly_foreign(
    len: u64,
    header: Option<SegmentHeader>,
    why: DamageCause,
    context: &Context,
) -> SegmentMap {
    let base = context.base.unwrap_or_default();
    let offsets = context.end.filter(|end| *end > base).map(|end| base..end);
    SegmentMap {
        len,
        header,
        footer: None,
        parts: vec![Part { bytes: 0..len, label: Label::Foreign { why, offsets } }],
        lacks: None,
        tag: None,
        end: base,
        chain: None,
        consensus: None,
        whole: None,
    }
}

/// A file that is being labelled.
struct MapBuilder<'a> {
    file: &'a dyn File,
    context: Context,
    tag: LogTag,
    len: u64,
    footer: Option<Footer>,
    parts: Vec<Part>,
    lacks: Option<Part>,
    consensus: Option<bool>,
}

impl MapBuilder<'_> {
    fn push(&mut self, bytes: Range<u64>, label: Label) {
        if bytes.start < bytes.end {
            self.parts.push(Part { bytes, label });
        }
    }

    /// Adds a valid frame to the last run, or begins a new run.
    fn frame(&mut self, walked: &VerifiedFrame) {
        if walked.batch.is_some() {
            self.consensus = Some(walked.header.raft_index.get() != 0);
        }

        let start = walked.position.get();
        let end = walked.end().get();
        let goes_on = self.context.detail == Detail::Runs && self.context.split != Some(walked.position);
        if let Some(Part { bytes, label: Label::Frames { count, records, chain } }) = self.parts.last_mut()
            && goes_on
            && bytes.end == start
        {
            bytes.end = end;
            *count += 1;
            records.end = walked.ends();
            *chain = walked.header.chain;
            return;
        }

        let records = walked.begins()..walked.ends();
        self.push(start..end, Label::Frames { count: 1, records, chain: walked.header.chain });
    }

    /// Labels a gap as the table decided. `before` summarizes the frames before it.
    fn gap(&mut self, gap: Gap, before: &Summary) -> io::Result<()> {
        let Gap { bytes, offsets, place, row, fault, .. } = gap;
        // Index and footer that are damaged, or only begun, are a gap too.
        let is_rest = bytes.start == before.end_position.get() && bytes.end == self.len;
        let may_be_seal =
            (is_rest && row.verdict != RecoveryAction::Intact) || row.seen == Observation::FooterContradicts;
        if may_be_seal && self.seal(before, place)? != SealPresence::No {
            return Ok(());
        }

        let why = match fault {
            _ if row.seen == Observation::FooterContradicts => DamageCause::Seal,
            Some(FrameFault::Tag { found, .. }) => DamageCause::OtherFrame { tag: found },
            Some(fault) => DamageCause::Frame(fault),
            None => DamageCause::Zeros,
        };

        let inside = bytes.start.min(self.len)..bytes.end.min(self.len);
        match row.verdict {
            RecoveryAction::Intact => self.push(inside, Label::Padding),
            RecoveryAction::TornTail => self.push(inside.start..self.len, Label::TornTail { why }),
            RecoveryAction::FramesOnly => self.push(inside.start..self.len, Label::damage(why)),
            RecoveryAction::SealAgain
            | RecoveryAction::Corrupt
            | RecoveryAction::Unread
            | RecoveryAction::Quarantine
            | RecoveryAction::Unlink
            | RecoveryAction::ReadOnly
            | RecoveryAction::Refuse => {
                if inside.is_empty() || bytes.end > self.len {
                    let offsets = offsets.clone().filter(|_| inside.is_empty());
                    let label = Label::Damage { why: DamageCause::CutShort, offsets };
                    self.lacks = Some(Part { bytes: self.len..bytes.end.max(self.len), label });
                }

                let is_foreign = matches!(why, DamageCause::OtherFrame { .. });
                let label =
                    if is_foreign { Label::Foreign { why, offsets } } else { Label::Damage { why, offsets } };
                self.push(inside, label);
            }
        }
        Ok(())
    }

    /// Labels what follows the last piece of a complete segment.
    fn rest(&mut self, summary: &Summary) -> io::Result<()> {
        let from = self.parts.last().map_or(0, |part| part.bytes.end);
        let frames_end = summary.end_position.get();
        let follows_frames = from == frames_end;
        let found = if follows_frames { self.seal(summary, MarkSide::BelowMark)? } else { SealPresence::No };
        let lacks_from = match (found, self.footer) {
            (SealPresence::Yes, _) => return Ok(()),
            (SealPresence::Begun, _) => self.len,
            // There are gaps, so only the checksum of the footer confirms it.
            (SealPresence::No, Some(footer))
                if !follows_frames || !summary.verified || summary.end == summary.base =>
            {
                let footer_at = self.len.saturating_sub(wide(FOOTER_BYTES));
                self.push(from..footer_at, Label::Index { entries: footer.index_entries });
                // A torn tail includes it.
                self.push(footer_at.max(from)..self.len, Label::Footer);
                return Ok(());
            }
            (SealPresence::No, _) if !is_zeros(self.file, Position(from), self.len)? => {
                self.push(from..self.len, Label::damage(DamageCause::Seal));
                return Ok(());
            }
            (SealPresence::No, _) => {
                self.push(from..self.len, Label::Padding);
                frames_end
            }
        };

        let is_complete = self.context.end == Some(summary.end) && self.footer.is_none();
        if is_complete && self.context.mark == DurableMark::WholeFile {
            let bytes = lacks_from..summary.sealed_len().max(lacks_from);
            self.lacks = Some(Part { bytes, label: Label::damage(DamageCause::NoFooter) });
        }
        Ok(())
    }

    /// Labels everything after the frames as index and footer, if it is that. Bytes that differ are
    /// damage, or a torn tail above the durable mark.
    fn seal(&mut self, summary: &Summary, place: MarkSide) -> io::Result<SealPresence> {
        if !summary.verified || summary.end == summary.base {
            return Ok(SealPresence::No);
        }

        let from = summary.end_position.get();
        let seal = summary.seal_bytes(self.tag);
        let tail_len = self.len.saturating_sub(from);
        let mut tail = vec![0; narrow(tail_len.min(wide(seal.len())))];
        self.file.read_at(Position(from), &mut tail)?;

        let same = tail.iter().zip(&seal).filter(|(one, other)| one == other).count();
        let found = if tail_len == wide(seal.len()) && same * 2 >= seal.len() {
            SealPresence::Yes
        } else if !tail.is_empty() && tail_len < wide(seal.len()) && same == tail.len() {
            SealPresence::Begun
        } else {
            return Ok(SealPresence::No);
        };

        let entries = u32::try_from(summary.index.len()).unwrap_or(u32::MAX);
        let footer_at = from + wide(seal.len() - FOOTER_BYTES);
        let differs: Vec<u64> = (from..)
            .zip(tail.iter().zip(&seal))
            .filter_map(|(place, (one, other))| (one != other).then_some(place))
            .collect();
        let is_torn = place == MarkSide::AboveMark;
        let bad = match (differs.first(), differs.last()) {
            (Some(first), _) if is_torn => *first..self.len,
            (Some(first), Some(last)) => *first..last + 1,
            (_, _) => self.len..self.len,
        };

        for good in [from..bad.start, bad.end..self.len] {
            if good.start == bad.end {
                let why = DamageCause::Seal;
                self.push(bad.clone(), if is_torn { Label::TornTail { why } } else { Label::damage(why) });
            }
            self.push(good.start..good.end.min(footer_at), Label::Index { entries });
            self.push(good.start.max(footer_at)..good.end, Label::Footer);
        }
        Ok(found)
    }

    /// Whether a broken header makes the whole file a torn tail: nothing in it was durable, or it
    /// has no valid frame.
    fn is_torn_whole(&self, summary: &Summary, mark: Position) -> bool {
        match self.context.mark {
            DurableMark::WholeFile => false,
            DurableMark::Exactly(mark) => mark == Position::ZERO,
            DurableMark::AtLeast(_) => {
                let has_frames = summary.end_position > FIRST_FRAME;
                mark == Position::ZERO && !has_frames && self.file.refused(0..self.len).is_none()
            }
        }
    }

    fn finish(
        mut self,
        header: Option<SegmentHeader>,
        owner: Option<LogTag>,
        summary: Summary,
    ) -> io::Result<SegmentMap> {
        evidence::name_displaced(self.file, self.tag, &mut self.parts)?;
        for part in self.parts.iter_mut().chain(&mut self.lacks) {
            if let Label::Damage { why, .. } | Label::TornTail { why } = &mut part.label
                && let Some(error) = self.file.refused(part.bytes.clone())
            {
                *why = why.refused(error);
            }
        }

        let has_frames = summary.end_position > FIRST_FRAME;
        Ok(SegmentMap {
            len: self.len,
            header,
            footer: self.footer,
            parts: self.parts,
            lacks: self.lacks,
            tag: owner,
            end: summary.end,
            chain: if has_frames { Some(summary.chain) } else { self.context.chain_start },
            consensus: self.consensus,
            whole: summary.verified.then_some(summary),
        })
    }
}

/// Whether index and footer follow the frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SealPresence {
    /// Yes, possibly damaged.
    Yes,
    /// Only their beginning.
    Begun,
    /// No, other bytes or none.
    No,
}
