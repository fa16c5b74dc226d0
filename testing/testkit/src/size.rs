//! A test with thousands of seeds finds more, but nobody waits for it after each change.
//!
//! So such a test has two sizes. It runs with small counts of seeds, cases and crash states, unless the environment has
//! `TIDELOG_TEST_SIZE=full`. The size changes only counts, never which tests run. A regression test of a loss has one size.

use std::ffi::OsStr;

const VARIABLE: &str = "TIDELOG_TEST_SIZE";

/// Returns `full` if `TIDELOG_TEST_SIZE` is `full`, and `small` if it is `small` or not set.
///
/// # Panics
/// If the variable has another value. A misspelled size must not pass for a full run.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is the configuration of the tests")]
pub fn sized<T>(small: T, full: T) -> T {
    if is_full(std::env::var_os(VARIABLE).as_deref()) { full } else { small }
}

fn is_full(size: Option<&OsStr>) -> bool {
    let Some(size) = size else { return false };
    assert!(size == "small" || size == "full", "{VARIABLE} is {size:?}: set it to `small` or `full`");
    size == "full"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_small_unless_the_variable_asks_for_more() {
        assert!(!is_full(None));
        assert!(!is_full(Some("small".as_ref())));
        assert!(is_full(Some("full".as_ref())));
    }

    #[test]
    #[should_panic(expected = "TIDELOG_TEST_SIZE is \"Full\"")]
    fn an_unknown_size_fails_the_test() {
        is_full(Some("Full".as_ref()));
    }
}
