//! How much a node takes on: its memory, and the connections, requests and responses that fit into it.
//!
//! 1. The memory is `limits.memory`, or three quarters of what the machine grants. The kernel needs the rest for the page
//!    cache and the buffers of sockets, which also count for the limit of a container.
//! 2. [`MemoryLimit`] divides it.
//! 3. Kafka connections also need files. They get those that segments and the rest of the node leave, so no number of
//!    clients keeps a log from opening its segment.
//! 4. A key overrides a derived value. If it asks for more than fits, the node warns and starts: it may have run so for
//!    years.
//!
//! The code is pure, so tests do not depend on their machine.

#[cfg(test)]
mod tests;

use std::fmt;

use tidelog_broker::{FrontEndCounts, MemoryLimit};
use tidelog_engine::directory::segment_handles_max;
use tidelog_wire::codes::Coded;
use tidelog_wire::lengths::{narrow, wide};

use super::machine::{AvailableMemory, Machine};
use crate::config::{CONNECTIONS_MAX, Configuration, Settings};
use crate::listeners::Security;

/// Files for the raft log, checkpoints, admin HTTP and the archive. They get at most a quarter of all.
const OTHER_FILES: usize = 512;
/// The connections of HTTP among those files. It gets up to an eighth of the files for clients in addition.
const OTHER_CONNECTIONS_MIN: usize = 192;
/// Files that Kafka connections leave for clients that wait for the beginning of their login.
const QUEUED_LOGIN_FILES: usize = 1024;
/// With `limits.in_flight_bytes`, all large requests together may have as many bytes as those of this many connections.
const FULL_CONNECTIONS_MAX: usize = 8;

/// The limits that follow from the machine and the configuration.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Capacity {
    /// The resident memory that the node plans with.
    pub memory: MemoryLimit,
    /// Most Kafka connections. 0 without a listener for them.
    pub kafka_connections: usize,
    /// Most native connections.
    pub native_connections: usize,
    /// Most connections of each other front-end, such as HTTP.
    pub other_connections: usize,
    /// The files that Kafka clients may use.
    kafka_files: usize,
    /// Of the large requests of all listeners.
    pub(super) request_bytes: usize,
    /// Most bytes of the responses of a protocol with batches. The largest batch fits into one principal's share.
    pub response_bytes: usize,
    /// The same for a protocol with pages of records. It may be less, because a session sends a larger record alone.
    pub page_bytes: usize,
    /// The number that the node would choose itself: for Kafka clients if it serves them, otherwise for native ones.
    fitting_connections: usize,
    /// Whether `limits.memory` is set.
    is_configured: bool,
    machine: Machine,
}

/// A limit allows more than the machine has.
#[derive(Debug, thiserror::Error, Coded)]
#[error("E2245 {problem}; under load the node may fail for lack of memory or files: {next}")]
pub(super) struct Excess {
    problem: String,
    next: &'static str,
}

impl Capacity {
    /// The limits of a node with so many `front_ends`.
    pub(super) fn of(configuration: &Configuration, machine: Machine, front_ends: usize) -> Self {
        let settings = &configuration.settings;
        let of_machine = machine.memory.map(|available| ((available.bytes / 4 * 3) >> 20) << 20);
        let memory = settings.memory.or(of_machine).map_or(MemoryLimit::FULL, MemoryLimit::new);
        let has_kafka = !settings.kafka_listen.is_empty();

        // Each node has places for one such front-end.
        let others = front_ends.saturating_sub(1 + usize::from(has_kafka)).max(1);
        let other_connections =
            memory.other_connections().min(OTHER_CONNECTIONS_MIN + sockets(machine) / 8 / others);
        let kafka_files = sockets(machine)
            .saturating_sub((others * other_connections).saturating_sub(OTHER_CONNECTIONS_MIN));
        let kafka = if has_kafka { kafka_connections(configuration, memory, kafka_files) } else { 0 };
        let [kafka, native] =
            [kafka, memory.native_connections()].map(|fit| fit.min(narrow(CONNECTIONS_MAX)));
        let of_key = |bytes| narrow(bytes).saturating_mul(FULL_CONNECTIONS_MAX);

        Self {
            memory,
            kafka_connections: settings.connections.filter(|_| has_kafka).map_or(kafka, narrow),
            native_connections: settings.connections.map_or(native, narrow),
            other_connections,
            kafka_files,
            request_bytes: settings.in_flight_bytes.map_or(memory.request_bytes(), of_key),
            response_bytes: memory.response_bytes(front_ends),
            page_bytes: narrow(memory.bytes()) / 4 / front_ends.max(1),
            fitting_connections: if has_kafka { kafka } else { native },
            is_configured: settings.memory.is_some(),
            machine,
        }
    }

    /// Most Kafka clients that wait for the beginning of their login: as many as connections, if files are left for them.
    #[must_use]
    pub fn queued_logins(&self) -> usize {
        let left = self.kafka_files.saturating_sub(self.kafka_connections);
        self.kafka_connections.min(left.max(QUEUED_LOGIN_FILES))
    }

    /// The limits that do not fit.
    pub(super) fn excesses(&self, settings: &Settings) -> Vec<Excess> {
        let memory = self.memory.bytes();
        let fitting = self.fitting_connections;
        let of_memory =
            self.machine.memory.filter(|available| available.bytes < memory).map(|available| Excess {
                problem: format!("the node plans with {} MiB, but {available}", memory >> 20),
                next: "give it more memory, or lower `limits.memory` if that is set",
            });
        let of_connections =
            settings.connections.filter(|asked| narrow(*asked) > fitting).map(|asked| Excess {
                problem: format!(
                    "`limits.connections` is {asked}, but memory and open files suffice for {fitting}"
                ),
                next: "remove the key, or raise `limits.memory` and the limit of open files",
            });

        let of_requests = (wide(self.request_bytes) > memory / 2).then(|| Excess {
            problem: format!(
                "`limits.in_flight_bytes` allows {} MiB of requests, which is more than half of the node's {} MiB",
                self.request_bytes >> 20,
                memory >> 20
            ),
            next: "remove or lower the key, or raise `limits.memory`",
        });
        [of_memory, of_connections, of_requests].into_iter().flatten().collect()
    }

    /// Sets the gauges of these limits.
    pub(super) fn publish(&self, counts: &FrontEndCounts) {
        counts.memory_limit.set(self.memory.bytes());
        counts.request_memory_limit.set(wide(self.request_bytes));
        counts.response_memory_limit.set(wide(self.response_bytes));
        counts.kafka_connections_limit.set(wide(self.kafka_connections));
        counts.connections_limit.set(wide(self.native_connections));
    }
}

/// The files that segments and the rest of the node leave for clients.
fn sockets(machine: Machine) -> usize {
    let files = machine.open_files.map_or(usize::MAX, narrow);
    files - segment_handles_max(files) - OTHER_FILES.min(files / 4)
}

/// The Kafka connections for which both the memory and the files suffice.
fn kafka_connections(configuration: &Configuration, memory: MemoryLimit, sockets: usize) -> usize {
    let listeners = configuration.settings.kafka_listen.map(|name, _| configuration.kafka_security(name));
    // Clients that wait for their login have a socket, but no place among the connections.
    let has_logins = listeners.values().any(|security| *security != Security::Plaintext);
    let queued = if has_logins { QUEUED_LOGIN_FILES.min(sockets.div_ceil(2)) } else { 0 };
    let has_tls = listeners.values().any(|security| security.has_tls());
    memory.kafka_connections(has_tls).min(sockets - queued).max(1)
}

impl fmt::Display for AvailableMemory {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} is {} MiB", self.source, self.bytes >> 20)
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} MiB of memory ", self.memory.bytes() >> 20)?;
        match self.machine.memory {
            _ if self.is_configured => write!(out, "(`limits.memory`)")?,
            Some(available) => write!(out, "({available})")?,
            None => write!(out, "(that of the machine is unknown: set `limits.memory`)")?,
        }

        if let Some(files) = self.machine.open_files {
            write!(out, ", {files} open files")?;
        }

        write!(
            out,
            ", {} Kafka connections, {} native connections, {} of HTTP, {} MiB for large requests, {} MiB for the responses \
             of each protocol",
            self.kafka_connections,
            self.native_connections,
            self.other_connections,
            self.request_bytes >> 20,
            self.response_bytes >> 20
        )
    }
}
