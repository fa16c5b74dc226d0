//! `segment explain`: labels every byte of a file.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use tidelog_engine::offline::{self, Detail, OfflineError, Part, SegmentMap};
use tidelog_engine::storage::os::OsStorage;

use super::view::content;
use super::{find, progress};
use crate::error::{CliError, Result};
use crate::output::{Output, row, table, with};

pub(crate) fn run(path: &Path, frames: bool, output: &Output) -> Result<()> {
    let target = find(path)?;
    let detail = if frames { Detail::EachFrame } else { Detail::Runs };
    let bar = progress(output, target.bytes(), "reading");
    let mut texts = Vec::new();
    let mut files = Vec::new();
    let mut ranges = 0;

    // In a data directory, a crash may leave a segment without a header.
    let mut has_segment = target.data_dir.is_some();
    for log in &target.logs {
        let verdict = offline::verify_log(&OsStorage, log, detail, &mut |bytes| bar.inc(bytes));
        ranges += verdict.damage.len();
        for (segment, _, map) in &verdict.maps {
            has_segment |= map.header.is_some() || map.footer.is_some() || map.consensus.is_some();
            let (text, file) = explained(&segment.path, map);
            texts.push(text);
            files.push(file);
        }
    }

    bar.finish_and_clear();
    if ranges == 0 && !has_segment {
        return Err(OfflineError::NothingHere { path: path.to_path_buf() }.into());
    }
    output.show(&texts.join("\n\n"), &json!({ "files": files }));
    if ranges == 0 { Ok(()) } else { Err(CliError::Damaged { ranges }) }
}

/// The parts of a file and the number of bytes for each label, as text and as JSON.
fn explained(file: &Path, map: &SegmentMap) -> (String, Value) {
    let length = |part: &Part| part.bytes.end.saturating_sub(part.bytes.start);
    let mut totals: BTreeMap<&'static str, u64> = BTreeMap::new();
    for part in &map.parts {
        let total = totals.entry(part.label.name()).or_default();
        *total = total.saturating_add(length(part));
    }

    let parts = map.parts.iter().map(|part| (part, part.label.name()));
    // The last part may be missing after the end of the file.
    let rows = parts.chain(map.lacks.iter().map(|part| (part, "missing"))).map(|(part, label)| {
        row(&[&part.bytes.start, &part.bytes.end, &length(part), &label, &content(&part.label)])
    });
    let sums: Vec<String> = totals.iter().map(|(label, bytes)| format!("{label} {bytes}")).collect();
    let text = format!(
        "{}\n{}\n{} = {} bytes, the size of the file",
        file.display(),
        table(&["from", "to", "bytes", "label", "content"], rows),
        sums.join(" + "),
        map.len
    );

    let view = |part: &Part| {
        let Part { bytes, label } = part;
        json!({ "from": bytes.start, "to": bytes.end, "label": label.name(), "content": content(label) })
    };
    let json = json!({
        "file": file.display().to_string(),
        "bytes": map.len,
        "parts": map.parts.iter().map(view).collect::<Vec<_>>(),
        "totals": totals,
    });
    (text, with(json, "lacks", map.lacks.as_ref().map(view)))
}
