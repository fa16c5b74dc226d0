//! What the simulated nodes run on: tasks, threads and time ([`processes`]), the connections between
//! them ([`network`]), the object store ([`store`]), and the observer that shows their steps to the checkers ([`observer`]).
//!
//! Disks are the simulated disk of the engine. In encrypted runs, `scanner` looks at all that is written.

pub mod configuration;
pub mod network;
pub mod observer;
pub mod processes;
pub(crate) mod scanner;
pub mod store;
