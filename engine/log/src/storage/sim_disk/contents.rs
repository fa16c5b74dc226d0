//! One simulated file: its durable content, its cached content and the unsynced changes between them.
//!
//! Recovery must handle every state that a real disk can leave. So a simulated file loses data in the same
//! ways.
//!
//! After a power cut each sector has either its durable bytes or the bytes that the cache held after any one
//! of the unsynced writes to it. Sectors are decided independently, so writes are lost, torn and reordered.
//! Length changes reach the disk in order, but independently of the data. A file may have its new length with
//! zeros in place of data, or the reverse.
//!
//! A failed sync loses its changes, but the cache keeps them. If it was the first sync of a page, later
//! writes to that page are lost too, until the cache drops it. That is what ext4 of Linux 6.12 does.
//!
//! A bad block is a whole page. A change of a part of it fails, because the kernel must read the rest first.

use std::collections::BTreeSet;
use std::ops::Range;

use tidelog_wire::lengths::wide;

use super::chance::Chance;
use super::image::{Image, PAGE, SECTOR};
use crate::locks::Arc;

const ZERO_PAGE: [u8; 4096] = [0; 4096];

/// A change that no sync has covered yet.
#[derive(Clone, Debug)]
enum UnsyncedChange {
    Write { position: u64, bytes: Arc<[u8]> },
    Truncate { len: u64 },
}

impl UnsyncedChange {
    /// The numbers of the pages that it changes.
    fn pages(&self) -> Range<u64> {
        match self {
            Self::Write { position, bytes } => {
                pages_of(*position, position.saturating_add(wide(bytes.len())))
            }
            Self::Truncate { len } => len / PAGE..u64::MAX,
        }
    }
}

/// The numbers of the pages with the bytes `from..to`.
const fn pages_of(from: u64, to: u64) -> Range<u64> {
    if from < to { from / PAGE..to.div_ceil(PAGE) } else { 0..0 }
}

/// What a power cut does to unsynced changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    /// All are lost.
    LoseAll,
    /// All are kept.
    KeepAll,
    /// Each piece is lost or kept independently.
    Mixed,
    /// Like `Mixed`, with the fewest choices that reach every state: one for each sector that a
    /// write changed, one for each change of length, one for each name. The first alternative
    /// always keeps the change.
    Told,
}

/// What happens to one unsynced write.
#[derive(Clone, Copy)]
enum Fate {
    Lost,
    Kept,
    /// Only this number of leading sectors is kept.
    Head(u64),
    /// Each sector is decided independently.
    Scattered,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    durable: Image,
    cached: Image,
    unsynced: Vec<UnsyncedChange>,
    /// The numbers of the unreadable pages. Writing all of a page makes it readable again.
    spoiled: BTreeSet<u64>,
    /// The numbers of the cached pages whose first sync has failed. The disk keeps zeros for them.
    stuck: BTreeSet<u64>,
    /// The numbers of the pages that were punched out. They take no space.
    holes: BTreeSet<u64>,
}

impl Contents {
    pub(super) const fn cached(&self) -> &Image {
        &self.cached
    }

    pub(super) const fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// The space that the file takes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.cached.len() - self.hole_bytes(0..u64::MAX)
    }

    /// The size of the holes that `range` touches.
    pub(super) fn hole_bytes(&self, range: Range<u64>) -> u64 {
        if range.is_empty() {
            return 0;
        }
        wide(self.holes.range(range.start / PAGE..range.end.div_ceil(PAGE)).count()) * PAGE
    }

    /// Punches out the whole pages in `range`. For a crash, that is like a write of zeros.
    pub(super) fn punch(&mut self, range: Range<u64>) {
        for page in range.start.div_ceil(PAGE)..range.end.min(self.cached.len()) / PAGE {
            if !self.holes.contains(&page) {
                self.write(page * PAGE, &ZERO_PAGE);
                self.holes.insert(page);
            }
        }
    }

    pub(super) fn write(&mut self, position: u64, bytes: &[u8]) {
        self.write_lost(position, bytes);
        self.unsynced.push(UnsyncedChange::Write { position, bytes: Arc::from(bytes) });
        let end = position.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
        self.spoiled.retain(|page| !pages_of(position, end).contains(page));
    }

    /// A write that the device reports as done but never performs. Neither a sync nor a crash
    /// brings it to the disk.
    pub(super) fn write_lost(&mut self, position: u64, bytes: &[u8]) {
        self.cached.write(position, bytes);
        let end = position.saturating_add(wide(bytes.len()));
        self.holes.retain(|page| bytes.is_empty() || !(position / PAGE..end.div_ceil(PAGE)).contains(page));
    }

    /// Bytes of a misdirected write land in this file, as far as it reaches.
    pub(super) fn write_stray(&mut self, position: u64, bytes: &[u8]) {
        for image in [&mut self.durable, &mut self.cached] {
            let len_max = usize::try_from(image.len().saturating_sub(position)).unwrap_or(usize::MAX);
            image.write(position, bytes.get(..len_max).unwrap_or(bytes));
        }
    }

    /// Makes the pages of a range unreadable, as far as the file reaches.
    pub(super) fn spoil(&mut self, bytes: Range<u64>) {
        self.spoiled.extend(pages_of(bytes.start, bytes.end.min(self.cached.len())));
    }

    /// Whether a range can be read.
    pub(super) fn is_readable(&self, from: u64, to: u64) -> bool {
        self.spoiled.range(pages_of(from, to)).next().is_none()
    }

    /// Whether a change that begins or ends at `position` would keep a part of an unreadable page.
    pub(super) fn splits_bad_page(&self, position: u64) -> bool {
        !position.is_multiple_of(PAGE) && self.spoiled.contains(&(position / PAGE))
    }

    /// Drops the cache. Content without unsynced changes is read from the disk again.
    pub(super) fn drop_cache(&mut self) {
        if self.unsynced.is_empty() {
            self.cached = self.durable.clone();
            self.stuck.clear();
        }
    }

    /// Drops the whole pages in `range` from the cache, except for those with unsynced changes.
    pub(super) fn drop_pages(&mut self, range: Range<u64>) {
        let pages = range.start.div_ceil(PAGE)..range.end / PAGE;
        let is_dirty = |page| self.unsynced.iter().any(|change| change.pages().contains(&page));
        let is_dropped = |page| pages.contains(&page) && !is_dirty(page);
        self.cached.take_pages(&self.durable, is_dropped);
        self.stuck.retain(|page| !is_dropped(*page));
    }

    pub(super) fn truncate(&mut self, len: u64) {
        self.cached.truncate(len);
        self.holes.retain(|page| *page < len / PAGE);
        self.stuck.retain(|page| *page < len.div_ceil(PAGE));
        self.spoiled.retain(|page| *page < len.div_ceil(PAGE));
        self.unsynced.push(UnsyncedChange::Truncate { len });
    }

    pub(super) fn sync(&mut self) {
        // A truncation zeroes everything beyond it, so everything from the lowest truncation on is
        // copied.
        let mut lowest_cut = None;
        for change in &self.unsynced {
            match change {
                UnsyncedChange::Write { position, bytes } => {
                    self.durable.take_range(&self.cached, *position, bytes.len());
                }
                UnsyncedChange::Truncate { len } => {
                    lowest_cut = Some(lowest_cut.map_or(*len, |lowest: u64| lowest.min(*len)));
                }
            }
        }

        if let Some(lowest) = lowest_cut {
            self.durable.take_tail(&self.cached, lowest);
        }
        self.stuck.iter().for_each(|page| self.durable.clear_page(*page));
        self.unsynced.clear();
    }

    /// A sync fails. The kernel has marked the pages clean, so later syncs report success but do
    /// not write them, also in the next process.
    pub(super) fn fail_sync(&mut self) {
        let writes = self.unsynced.iter().filter(|change| matches!(change, UnsyncedChange::Write { .. }));
        self.stuck
            .extend(writes.flat_map(UnsyncedChange::pages).filter(|page| !self.durable.has_page(*page)));
        self.unsynced.clear();
    }

    pub(super) fn flip(&mut self, position: u64, bit: u8) -> bool {
        self.durable.flip(position, bit) | self.cached.flip(position, bit)
    }

    /// Number of unsynced changes that change the length.
    fn length_changes(&self) -> usize {
        let mut len = self.durable.len();
        let changes_it = |change: &&UnsyncedChange| {
            let before = len;
            len = match change {
                UnsyncedChange::Write { position, bytes } => {
                    len.max(position.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX)))
                }
                UnsyncedChange::Truncate { len } => *len,
            };
            len != before || matches!(change, UnsyncedChange::Truncate { .. })
        };
        self.unsynced.iter().filter(changes_it).count()
    }

    /// Cuts the power. Unsynced changes are lost or kept by chance, and the cache is lost.
    pub(super) fn cut(&mut self, style: Style, chance: &mut Chance) {
        let mut result = self.durable.clone();
        if style != Style::LoseAll && !self.unsynced.is_empty() {
            let mut running = self.durable.clone();
            let changes = match style {
                Style::Told => self.length_changes(),
                Style::LoseAll | Style::KeepAll | Style::Mixed => self.unsynced.len(),
            };
            let mut lengths = Lengths::choose(style, changes, &running, chance);

            for change in &self.unsynced {
                match change {
                    UnsyncedChange::Write { position, bytes } => {
                        let before = running.len();
                        running.write(*position, bytes);
                        if running.len() > before {
                            lengths.grew(before, running.len(), chance);
                        }

                        let fate = Fate::choose(style, bytes.len(), chance);
                        keep_sectors(&mut result, &running, *position, bytes.len(), fate, chance);
                    }
                    UnsyncedChange::Truncate { len } => {
                        running.truncate(*len);
                        if lengths.cut(*len) {
                            result.truncate(*len);
                        }
                    }
                }
            }
            result.truncate(lengths.len);
        }

        std::mem::take(&mut self.stuck).into_iter().for_each(|page| result.clear_page(page));
        self.holes.retain(|page| {
            let mut found = ZERO_PAGE;
            result.read(page * PAGE, &mut found);
            *page < result.len() / PAGE && found == ZERO_PAGE
        });
        self.cached = result.clone();
        self.durable = result;
        self.unsynced.clear();
    }
}

impl Fate {
    fn choose(style: Style, len: usize, chance: &mut Chance) -> Self {
        match style {
            Style::LoseAll => Self::Lost,
            Style::KeepAll => Self::Kept,
            Style::Told => Self::Scattered,
            Style::Mixed => match chance.up_to(5) {
                0 | 1 => Self::Lost,
                2 | 3 => Self::Kept,
                4 => Self::Head(chance.up_to(u64::try_from(len).unwrap_or(0).wrapping_div(SECTOR))),
                _ => Self::Scattered,
            },
        }
    }
}

/// Copies to `result` the sectors of a write that reached the disk.
fn keep_sectors(
    result: &mut Image,
    running: &Image,
    position: u64,
    len: usize,
    fate: Fate,
    chance: &mut Chance,
) {
    let Some(last) = u64::try_from(len).ok().and_then(|len| len.checked_sub(1)) else { return };
    let first = position.wrapping_div(SECTOR);
    let last = position.saturating_add(last).wrapping_div(SECTOR);
    for sector in first..=last {
        if result.holds_same(running, sector) {
            continue;
        }

        let kept = match fate {
            Fate::Lost => false,
            Fate::Kept => true,
            Fate::Head(count) => sector.saturating_sub(first) < count,
            Fate::Scattered => chance.one_in(2),
        };
        if kept {
            result.take_sector(running, sector);
        }
    }
}

/// The unsynced length changes that reached the disk: always the first ones, in order.
struct Lengths {
    left: u64,
    ragged: bool,
    len: u64,
}

impl Lengths {
    fn choose(style: Style, changes: usize, durable: &Image, chance: &mut Chance) -> Self {
        let changes = u64::try_from(changes).unwrap_or(u64::MAX);
        if style == Style::Told {
            let left = changes.saturating_sub(chance.up_to(changes));
            return Self { left, ragged: false, len: durable.len() };
        }

        let mixed = style == Style::Mixed;
        // Half of the time all length changes are kept. That is the hardest case if the data is
        // lost.
        let left = if mixed && chance.one_in(2) { chance.up_to(changes) } else { changes };
        Self { left, ragged: mixed && chance.one_in(4), len: durable.len() }
    }

    fn grew(&mut self, from: u64, to: u64, chance: &mut Chance) {
        if self.left == 0 {
            return;
        }
        self.left = self.left.saturating_sub(1);
        // The last length that reached the disk may be one from the middle of a write.
        let part = if self.left == 0 && self.ragged { chance.up_to(to.saturating_sub(from)) } else { 0 };
        self.len = to.saturating_sub(part);
    }

    const fn cut(&mut self, len: u64) -> bool {
        if self.left == 0 {
            return false;
        }
        self.left = self.left.saturating_sub(1);
        self.len = len;
        true
    }
}
