//! `segment inspect`: shows the contents of a path.

use indicatif::ProgressBar;
use serde_json::{Value, json};
use tidelog_engine::offline::{self, Durability, LogFiles, Target};
use tidelog_engine::storage::os::OsStorage;

use super::arguments::Paths;
use super::view::{log_name, log_text};
use super::{find, progress};
use crate::error::Result;
use crate::output::{Output, or_dash, row, table, with};
use crate::times::rfc3339;

pub(crate) fn run(paths: &Paths, output: &Output) -> Result<()> {
    let targets = paths.paths.iter().map(|path| find(path)).collect::<Result<Vec<_>>>()?;
    let bar = progress(output, targets.iter().map(Target::bytes).sum(), "reading");
    let mut texts = Vec::new();
    let mut paths = Vec::new();
    for target in &targets {
        let (text, path) = inspected(target, &bar)?;
        texts.push(text);
        paths.push(path);
    }

    bar.finish_and_clear();
    output.show(&texts.join("\n\n"), &json!({ "paths": paths }));
    Ok(())
}

/// Identity, checkpoints and logs, as text and as JSON.
fn inspected(target: &Target, bar: &ProgressBar) -> Result<(String, Value)> {
    let path = target.path.display().to_string();
    let mut lines = vec![path.clone()];
    let mut checkpoints = Vec::new();
    let mut logs = Vec::new();
    if let Some(identity) = &target.identity {
        let node = identity.node;
        let cluster = identity.cluster;
        let epoch = identity.boot_epoch.get();
        lines.push(format!("node {node} of cluster {cluster}, boot epoch {epoch}"));
    }

    for checkpoint in &target.checkpoints {
        let group = checkpoint.group.get();
        let logs = checkpoint.logs.len();
        let index = checkpoint.applied.index.get();
        let term = checkpoint.applied.term.get();
        lines.push(format!("raft group {group}: checkpoint at entry {index} of term {term}, {logs} logs"));
        checkpoints.push(json!({ "group": group, "index": index, "term": term, "logs": logs }));
    }

    for files in &target.logs {
        let name = log_name(files.log, &files.dir);
        let title = log_text(files.log, &files.dir);
        let known = match &files.known {
            Durability::Checkpoint { state, .. } => {
                let start = state.start.get();
                let end = state.end.get();
                let chain = state.chain.to_string();
                lines.push(format!("{title}: checkpoint has offsets {start}..{end}, chain {chain}"));
                Some((start, end, chain))
            }
            Durability::Nothing | Durability::Unnamed => {
                lines.push(title);
                None
            }
        };

        let (rows, segments) = segments(files, bar)?;
        lines.push(table(&["segment", "bytes", "base", "end", "state", "chain_end", "newest"], rows));
        let dir = files.dir.display().to_string();
        logs.push(json!({ "log": name, "dir": dir, "checkpoint": known, "segments": segments }));
    }

    let json = json!({
        "path": path,
        "data_dir": target.data_dir.as_ref().map(|dir| dir.display().to_string()),
        "cluster_id": target.identity.map(|identity| identity.cluster.to_string()),
        "node": target.identity.map(|identity| identity.node.get()),
        "boot_epoch": target.identity.map(|identity| identity.boot_epoch.get()),
        "checkpoints": checkpoints,
        "logs": logs,
    });
    Ok((lines.join("\n"), json))
}

/// The segments of a log, as rows of a table and as JSON.
fn segments(files: &LogFiles, bar: &ProgressBar) -> Result<(Vec<Vec<String>>, Vec<Value>)> {
    let mut rows = Vec::new();
    let mut segments = Vec::new();
    for segment in files.segments.iter().filter(|segment| files.is_asked(segment.base)) {
        let found = offline::outline(&OsStorage, files, segment)?;
        bar.inc(segment.len);
        let state = match (found.header, found.footer) {
            (None, _) => "bad header",
            (Some(_), Some(_)) => "sealed",
            (Some(_), None) => "not sealed",
        };
        let name = segment.path.file_name().map(|name| name.to_string_lossy()).unwrap_or_default();
        let refused = found.refused.as_ref().map(|error| format!(", cannot be read: {error}"));
        let shown = format!("{state}{}", refused.unwrap_or_default());
        let newest = found.footer.map(|footer| rfc3339(footer.max_timestamp));
        let chain = or_dash(found.chain_end);
        let time = or_dash(newest.as_ref());

        rows.push(row(&[&name, &segment.len, &segment.base, &found.end, &shown, &chain, &time]));
        let view = json!({
            "file": segment.path.display().to_string(),
            "bytes": segment.len,
            "base": segment.base.get(),
            "end": found.end.get(),
            "state": state,
            "chain_start": found.header.map(|header| header.chain_start.to_string()),
            "chain_end": found.chain_end.map(|chain| chain.to_string()),
            "max_timestamp": newest,
        });
        // The error of the system if it refused to return some bytes.
        segments.push(with(view, "unreadable", found.refused));
    }
    Ok((rows, segments))
}
