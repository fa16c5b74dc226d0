#!/usr/bin/env bash
# raft-engine 0.4.2: an engine can return the entry of another engine.
#
# Guess:  two engines in two folders share nothing.
# Result: each stores one entry of the same size. A thread reads both, and gets "east" twice. A new thread gets "west".
# Reason: each thread keeps the last block that it has read. It knows the block by file number, position and length.
# Hits:   tests and tools that read several raft logs on one thread. A tidelog node has one raft log.
#
# Needs Rust 1.95 and a C compiler.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "engines"
edition = "2024"

[workspace]

[dependencies]
protobuf = "=2.28.0"
raft-engine = { version = "=0.4.2", default-features = false }

[profile.dev]
debug = false
TOML
cat >src/main.rs <<'RUST'
use protobuf::well_known_types::StringValue;
use raft_engine::{Config, Engine, LogBatch, MessageExt};

struct Texts;

impl MessageExt for Texts {
    type Entry = StringValue;

    fn index(_: &StringValue) -> u64 {
        1
    }
}

fn main() {
    let [east, west] = ["east", "west"].map(|name| {
        let engine = Engine::open(Config { dir: name.into(), ..Config::default() }).unwrap();
        let mut batch = LogBatch::default();
        batch.add_entries::<Texts>(1, &[StringValue { value: name.into(), ..Default::default() }]).unwrap();
        engine.write(&mut batch, true).unwrap();
        engine
    });
    let print = |engine: &Engine| println!("{}", engine.get_entry::<Texts>(1, 1).unwrap().unwrap().value);
    print(&east);
    print(&west);
    std::thread::spawn(move || print(&west)).join().unwrap();
}
RUST
seen=$(cargo run --quiet --target-dir target | xargs)
echo "east, west, and west on a new thread: $seen"
[ "$seen" = "east east west" ]
