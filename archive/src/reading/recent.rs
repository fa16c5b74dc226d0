//! A map that keeps only the entries that were used last.

use std::collections::BTreeMap;

/// Up to `max` entries. A new one replaces the one whose last use is oldest.
#[derive(Debug)]
pub(super) struct Recent<K, V> {
    entries: BTreeMap<K, (u64, V)>,
    uses: u64,
    max: usize,
}

impl<K: Ord + Clone, V> Recent<K, V> {
    pub(super) const fn new(max: usize) -> Self {
        Self { entries: BTreeMap::new(), uses: 0, max }
    }

    pub(super) fn get(&mut self, key: &K) -> Option<&mut V> {
        self.uses += 1;
        let (used, value) = self.entries.get_mut(key)?;
        *used = self.uses;
        Some(value)
    }

    pub(super) fn put(&mut self, key: K, value: V) {
        self.uses += 1;
        self.entries.insert(key, (self.uses, value));
        if self.entries.len() > self.max {
            self.take_oldest();
        }
    }

    pub(super) fn take(&mut self, key: &K) -> Option<V> {
        self.entries.remove(key).map(|(_, value)| value)
    }

    pub(super) fn take_oldest(&mut self) -> Option<(K, V)> {
        let oldest = self.entries.iter().min_by_key(|(_, (used, _))| *used).map(|(key, _)| key.clone())?;
        let value = self.take(&oldest)?;
        Some((oldest, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entry_with_the_oldest_use_is_replaced() {
        let mut recent = Recent::new(2);
        recent.put("a", 1);
        recent.put("b", 2);
        assert_eq!(recent.get(&"a"), Some(&mut 1));
        recent.put("c", 3);
        assert_eq!(recent.get(&"a"), Some(&mut 1));
        assert_eq!(recent.get(&"b"), None);
        assert_eq!(recent.take_oldest(), Some(("c", 3)));
    }
}
