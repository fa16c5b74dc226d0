#!/usr/bin/env bash
# lru 0.19.3: a cache that is dropped drops its values in another order in each process.
#
# Guess:  it drops them in the order of their use, in which it iterates and evicts.
# Result: `clear` does that. A drop does not: five processes with the same 20 values print five orders.
# Reason: the drop empties the hash map, whose hasher has random keys.
# Hits:   values whose drop has an effect, such as open files, in tests that compare the effects of two runs.
#
# Needs Rust 1.95.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "order"
edition = "2024"

[workspace]

[dependencies]
lru = { version = "=0.19.3", default-features = false }
TOML
cat >src/main.rs <<'RUST'
struct Printed(u32);

impl Drop for Printed {
    fn drop(&mut self) {
        print!("{} ", self.0);
    }
}

fn main() {
    let mut cache = lru::LruCache::unbounded();
    for number in 0..20 {
        cache.put(number, Printed(number));
    }
    if std::env::args().any(|argument| argument == "clear") {
        cache.clear();
    }
    drop(cache);
    println!();
}
RUST
cargo build --quiet --target-dir target
orders() { for _ in 1 2 3 4 5; do target/debug/order "$1"; done | sort -u; }
cleared=$(orders clear)
dropped=$(orders drop)
printf 'after clear:\n%s\nafter a drop:\n%s\n' "$cleared" "$dropped"
[ "$cleared" = "$(seq -s ' ' 0 19) " ]
[ "$(wc -l <<<"$dropped")" = 5 ]
