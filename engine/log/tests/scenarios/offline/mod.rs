//! The offline tools: verify, repair, compare and dump.

mod agreement;
mod compare;
mod doubts;
mod foreign_files;
mod harm;
mod names;
mod repair;
mod verify;
