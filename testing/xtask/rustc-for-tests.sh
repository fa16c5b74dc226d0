#!/usr/bin/env bash
# Runs rustc for a crate of the workspace, and does not optimize the test programs of a debug build.
# `.cargo/config.toml` names it, so `cargo test` and `cargo xtask test` share one build.
#
# Cargo optimizes the tests of a package as much as its library. That takes minutes for
# consensus, state and node, and their tests run hardly faster.
#
# It needs bash: dash drops the variables whose names have a hyphen, such as those for the programs.
if [[ " $* " == *" --test "* && " $* " == *" debug-assertions=on "* ]]; then
    exec "$@" -Copt-level=0
fi
exec "$@"
