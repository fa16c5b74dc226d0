//! Tests of real `tidelogd` processes, over all of their protocols.

#![cfg(test)]
#![expect(clippy::disallowed_methods, reason = "tests read and write the files of the processes they start")]

mod access;
mod admin;
mod cluster;
mod conformance;
mod kafka;
mod kafka_client;
mod process;
mod systemd;
