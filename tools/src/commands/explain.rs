//! `tidelog explain`: prints the page of an error code.
//!
//! Packages contain no pages, so `build.rs` compiles those of `docs/errors` into the program. `cargo xtask tidy`
//! checks that each code has one, and that it begins with `# CODE: TITLE`.

use serde_json::json;

use crate::error::{CliError, Result};
use crate::output::Output;

const PAGES: &[&str] = &include!(concat!(env!("OUT_DIR"), "/error_pages.rs"));
/// Replaces the start of a relative link into the book, which the reader does not have on disk.
const LINK_TO_BOOK: &str = concat!("](", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/");

/// `asked` may have a small `e`, or none, and may lack leading zeros.
pub(crate) fn run(asked: String, output: &Output) -> Result<()> {
    let code = format!("E{:0>4}", asked.strip_prefix(['E', 'e']).unwrap_or(&asked));
    let heading = format!("# {code}: ");
    let (title, page) = PAGES
        .iter()
        .find_map(|page| Some((page.strip_prefix(&heading)?.lines().next()?, page)))
        .ok_or(CliError::UnknownCode { asked })?;
    let page = page.trim_end().replace("](../", LINK_TO_BOOK);
    output.show(&page, &json!({ "code": code, "title": title, "page": page }));
    Ok(())
}
