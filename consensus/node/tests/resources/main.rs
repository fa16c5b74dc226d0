//! What nodes allocate, and how much memory they keep. These tests measure their whole process, so they have a program of their
//! own, and run one after the other.

#![cfg(test)]

mod allocations;
#[path = "../cluster/nodes.rs"]
#[expect(dead_code, reason = "shared with the other tests; not everything is used here")]
mod nodes;
mod overload;

/// Each test holds this lock while its nodes run.
static PROCESS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
