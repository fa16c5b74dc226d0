//! Has no code. It gives the dependencies of the demo the features that they have in the tests.
//!
//! Cargo compiles a crate again if its features differ, and then every crate above it. One more
//! feature of `syn` would make the tests compile nearly all dependencies again. So `cargo xtask demo`
//! also selects this package, and `cargo xtask features` names each feature that it lacks.
//!
//! cargo-hakari calls this a workspace hack. Here no crate depends on it, so a server does not get
//! these features.
