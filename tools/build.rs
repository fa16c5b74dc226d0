//! Writes the pages of all error codes as a Rust array, for `tidelog explain`.

use std::error::Error;
use std::path::Path;

const PAGES: &str = "../docs/errors";

#[expect(clippy::disallowed_methods, reason = "a build script is no part of the simulation")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PAGES}");
    let mut pages = Vec::new();
    for entry in std::fs::read_dir(PAGES)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with('E') && name.ends_with(".md")) {
            pages.push(std::fs::read_to_string(entry.path())?);
        }
    }

    // The order of a listing differs between machines, and the program must not.
    pages.sort();
    Ok(std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("error_pages.rs"), format!("{pages:?}"))?)
}
