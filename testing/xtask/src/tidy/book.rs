//! The pages in `docs/` work on GitHub and in the rendered book.
//!
//! mdBook renders only the pages that the table of contents lists, and copies nothing from outside of
//! `docs/`. So every page must be listed, and a relative link must lead to such a page or to a picture.
//!
//! Not here: whether a target exists ([`super::links`]).

use std::collections::BTreeSet;

use super::Report;
use super::links::{self, REPOSITORY};
use crate::tree::Tree;

/// The table of contents, without the error pages. Its last line is their overview.
pub(crate) const SUMMARY: &str = "docs/SUMMARY.md";

/// The table of contents that mdBook gets: [`SUMMARY`], and then the title of each error page.
pub(crate) fn contents(tree: &Tree) -> String {
    let mut contents = tree.text(SUMMARY).unwrap_or_default().to_owned();
    for (path, text) in tree.texts("md").filter(|(path, _)| path.starts_with("docs/errors/E")) {
        let title = text.lines().next().unwrap_or_default().trim_start_matches("# ");
        contents.push_str(&format!("  - [{title}]({})\n", path.trim_start_matches("docs/")));
    }
    contents
}

pub(super) fn check(tree: &Tree, report: &mut Report) {
    if !tree.contains("book.toml") {
        return;
    }

    let listed: BTreeSet<String> =
        links::of_page(SUMMARY, &contents(tree)).into_iter().filter_map(|link| link.path).collect();
    let files: BTreeSet<&str> = tree.paths().filter(|path| is_in_book(path)).collect();
    for (path, text) in tree.texts("md").filter(|(path, _)| is_in_book(path)) {
        if !listed.contains(path) {
            report.add(path, 0, format!("{SUMMARY} does not list this page"));
        }
        for link in links::of_page(path, text).iter().filter(|link| !link.target.starts_with(REPOSITORY)) {
            if let Some(file) = &link.path
                && !files.contains(file.as_str())
                && tree.contains(file)
            {
                let problem = format!("the book has no `{}`; link to {REPOSITORY}{file}", link.target);
                report.add(path, link.line, problem);
            }
        }
    }
}

fn is_in_book(path: &str) -> bool {
    path.starts_with("docs/") && path != SUMMARY
}
