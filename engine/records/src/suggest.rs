//! Suggests a known name for a mistyped name, so that an error message can offer the correction.

/// Returns the candidate with the smallest edit distance, if that is small enough for a typing
/// error.
#[must_use]
pub fn nearest(name: &str, candidates: impl Iterator<Item = String>) -> Option<String> {
    let allowed = (name.chars().count() / 3).max(2);
    candidates
        .map(|candidate| (strsim::levenshtein(name, &candidate), candidate))
        .filter(|(changes, _)| *changes <= allowed)
        .min()
        .map(|(_, candidate)| candidate)
}
