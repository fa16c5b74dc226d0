//! Gives a quick outline of a segment: its header, its footer and its last offset.
//!
//! For a sealed (complete) segment, it reads only the header, the index and the footer. An unsealed segment
//! has no footer, so it is read completely to find the end of its batches.

use tidelog_wire::ids::{Chain, Offset};

use super::error::{OfflineError, failed};
use super::target::{LogFiles, SegmentPath};
use crate::classifier::Context;
use crate::classifier::map::map;
use crate::segment::footer::Footer;
use crate::segment::header::SegmentHeader;
use crate::segment::sealed::load_sealed;
use crate::segment::{LogTag, header_of};
use crate::storage::salvage::Salvage;
use crate::storage::{File as _, OpenMode, Storage};

/// Facts about a segment that need not read all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    /// The segment file.
    pub segment: SegmentPath,
    /// The header, if it is valid.
    pub header: Option<SegmentHeader>,
    /// The footer, if it and the index are valid. The segment is then sealed.
    pub footer: Option<Footer>,
    /// Next offset after the last record.
    pub end: Offset,
    /// Chain at the end, if known.
    pub chain_end: Option<Chain>,
    /// The operating system's error, if some of the bytes were unreadable.
    pub refused: Option<String>,
}

/// Returns the outline of a segment. Reads header, index and footer of a sealed segment, and all of
/// any other.
///
/// # Errors
/// [`OfflineError::Io`].
pub fn outline(
    storage: &dyn Storage,
    files: &LogFiles,
    segment: &SegmentPath,
) -> Result<Outline, OfflineError> {
    let path = &segment.path;
    let file = Salvage::new(storage.open(path, OpenMode::Read).map_err(failed(path, "open"))?);
    let header = header_of(&file).map_err(failed(path, "read the header of"))?.ok();
    let tag = files.tag().or(header.map(|header| LogTag::of(header.cluster, header.log)));
    let footer = match tag {
        Some(tag) => {
            let sealed = load_sealed(&file, tag).map_err(failed(path, "read index and footer of"))?;
            sealed.ok().map(|(footer, _)| footer)
        }
        None => None,
    };

    let (end, chain_end) = match footer {
        Some(footer) => (footer.last_offset.plus(1), Some(footer.chain_end)),
        None => {
            let context = Context {
                cluster: files.cluster,
                log: files.log,
                base: Some(segment.base),
                ..Context::default()
            };
            let map = map(&file, &context).map_err(failed(path, "read"))?;
            (map.end, map.chain)
        }
    };
    let refused = file.refused(0..segment.len);
    Ok(Outline { segment: segment.clone(), header, footer, end, chain_end, refused })
}
