#!/usr/bin/env bash
# Runs rustc for a crate of the workspace, and does not optimize test programs.
#
# Cargo optimizes the tests of a package as much as its library. That takes minutes for
# consensus, state and node, and their tests run hardly faster.
#
# It needs bash: dash drops the variables whose names have a hyphen, such as those for the programs.
for argument; do
    if [ "$argument" = --test ]; then exec "$@" -Copt-level=0; fi
done
exec "$@"
