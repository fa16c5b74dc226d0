//! A request that changes a topic or a setting twice has no clear meaning.
//!
//! As in Kafka, none of these changes is made, and together they get one answer.

use std::collections::BTreeMap;

use tidelog_messages::kafka::ErrorCode;

use crate::errors::Refusal;

/// Returns the first item with each key, in order. It has a refusal if another item has the same key. `kind` says what the
/// items are.
pub(super) fn once_each<T, K: Ord>(
    kind: &str,
    items: Vec<T>,
    key: impl Fn(&T) -> K,
) -> Vec<(T, Result<(), Refusal>)> {
    let mut uses: BTreeMap<K, usize> = BTreeMap::new();
    for item in &items {
        *uses.entry(key(item)).or_default() += 1;
    }

    let refused = || (ErrorCode::INVALID_REQUEST, format!("the request names this {kind} more than once"));
    let once = items.into_iter().filter_map(|item| {
        let is_repeated = uses.remove(&key(&item))? > 1;
        Some((item, if is_repeated { Err(refused()) } else { Ok(()) }))
    });
    once.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: a request that only asked whether topics could be created got one answer for each
    /// repetition of a name, so a small request had a large answer.
    #[test]
    fn a_topic_that_is_named_twice_is_refused_once() {
        let asked = once_each("topic", vec!["orders", "bills", "orders"], |name| *name);
        let code = |refused: Refusal| refused.0;
        let found: Vec<_> = asked.into_iter().map(|(name, once)| (name, once.map_err(code))).collect();
        assert_eq!(found, [("orders", Err(ErrorCode::INVALID_REQUEST)), ("bills", Ok(()))]);
    }
}
