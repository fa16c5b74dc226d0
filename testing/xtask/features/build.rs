//! Cargo considers build dependencies only if a package has a build script.

fn main() {}
