//! Finds dead links into the repository.
//!
//! A link in a Markdown file is relative, or begins with [`REPOSITORY`]. Its file must exist, and its anchor
//! must be that of a heading. Messages, comments and alert rules name pages as `docs/….md`, with the same rules.
//!
//! Not here: links to other sites, because the gate needs no network.

use super::{Report, numbered};
use crate::tree::Tree;

/// The URL of a file of the repository, without its path.
pub(super) const REPOSITORY: &str = "https://github.com/tidelog/tidelog/blob/main/";
/// Extensions of the other files that name pages.
const SOURCES: [&str; 6] = ["rs", "py", "toml", "yml", "yaml", "service"];

/// A reference to a file of the repository.
pub(super) struct Link<'a> {
    pub(super) line: usize,
    /// As it is written, with its anchor.
    pub(super) target: &'a str,
    /// From the root. `None` if it is outside the repository.
    pub(super) path: Option<String>,
}

pub(super) fn check(tree: &Tree, report: &mut Report) {
    let pages = tree.texts("md").map(|(path, text)| (path, of_page(path, text)));
    let sources = SOURCES.iter().flat_map(|extension| tree.texts(extension));
    // The tests of the rules name pages that do not exist.
    let sources = sources.filter(|(path, _)| !path.starts_with("testing/xtask/src/tidy/"));
    for (file, links) in pages.chain(sources.map(|(path, text)| (path, of_source(text)))) {
        for Link { line, target, path } in links {
            let Some(path) = path.filter(|path| path.is_empty() || tree.contains(path)) else {
                report.add(file, line, format!("the link target `{target}` does not exist"));
                continue;
            };
            if let Some((_, anchor)) = target.split_once('#')
                && !anchors(tree.text(&path).unwrap_or_default()).iter().any(|known| known == anchor)
            {
                report.add(file, line, format!("{path} has no heading for `#{anchor}`"));
            }
        }
    }
}

/// The links of the Markdown file `page` into the repository.
pub(super) fn of_page<'a>(page: &str, text: &'a str) -> Vec<Link<'a>> {
    let folder = page.rsplit_once('/').map_or("", |(folder, _)| folder);
    let mut links = Vec::new();
    for (line, content) in prose(text) {
        for target in content.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let file = without_anchor(target);
            let path = match file.strip_prefix(REPOSITORY) {
                Some(path) => resolve("", path),
                None if file.contains(':') => continue,
                None if file.is_empty() => Some(page.to_owned()),
                None => resolve(folder, file),
            };
            links.push(Link { line, target, path });
        }
    }
    links
}

/// The pages that another file names.
fn of_source(text: &str) -> Vec<Link<'_>> {
    let ends_path = |letter: char| !letter.is_ascii_alphanumeric() && !"/.#_-".contains(letter);
    let mut links = Vec::new();
    for (line, content) in numbered(text) {
        for (start, _) in content.match_indices("docs/") {
            let word = content.get(start..).and_then(|rest| rest.split(ends_path).next());
            let target = word.unwrap_or_default().trim_end_matches('.');
            if without_anchor(target).ends_with(".md") {
                links.push(Link { line, target, path: Some(without_anchor(target).to_owned()) });
            }
        }
    }
    links
}

fn without_anchor(target: &str) -> &str {
    target.split('#').next().unwrap_or(target)
}

/// The anchors of all headings, as GitHub and mdBook make them. A repeated one gets a number.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for (_, heading) in prose(text).filter(|(_, line)| line.starts_with('#')) {
        let mut plain = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        plain.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let mut names =
            std::iter::once(plain.clone()).chain((1..=anchors.len()).map(|n| format!("{plain}-{n}")));
        let free = names.find(|name| !anchors.contains(name));
        anchors.extend(free);
    }
    anchors
}

/// The numbered lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    numbered(text).filter(move |(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// Resolves `target`, relative to `folder`, to a path from the root. `None` if it is outside the
/// repository.
fn resolve(folder: &str, target: &str) -> Option<String> {
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}
