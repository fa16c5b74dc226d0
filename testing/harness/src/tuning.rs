//! The settings in which the nodes of a test differ from those of a user.
//!
//! With the defaults, each new node writes 96 MiB of zeros. And a node that gets no processor for
//! 250 ms loses its leaderships, in the middle of a test that is about something else. The audit log has
//! files and writes of its own, which a test of other channels would have to tell from its own.

use std::process::Command;

const SMALL_FILES: [(&str, &str); 3] =
    [("raft.prefill", "0"), ("disk_reserve", "1MiB"), ("audit.create", "false")];
/// From 2 s on, with the default tick of 25 ms.
const LONG_ELECTIONS: [(&str, &str); 2] =
    [("raft.election_ticks_min", "80"), ("raft.election_ticks_max", "100")];
/// A single node only waits for its own timeout.
const SHORT_ELECTIONS: [(&str, &str); 2] =
    [("raft.election_ticks_min", "3"), ("raft.election_ticks_max", "4")];

/// The settings of the nodes of a test. All but [`Tuning::Defaults`] have small files, and no audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tuning {
    /// Exactly what a user gets.
    Defaults,
    /// The default election timeout, for a test in which a leader fails or a single node gets peers.
    Failovers,
    /// An election timeout of 2 s, so that leaders stay on a busy machine.
    Steady,
    /// The shortest election timeout, for a node that never gets peers.
    Alone,
}

impl Tuning {
    /// The tuning for a cluster in which no leader fails.
    pub const fn for_nodes(nodes: u64) -> Self {
        if nodes == 1 { Self::Alone } else { Self::Steady }
    }

    /// The keys of the configuration, with their values.
    fn keys(self) -> Vec<(&'static str, &'static str)> {
        match self {
            Self::Defaults => Vec::new(),
            Self::Failovers => SMALL_FILES.to_vec(),
            Self::Steady => [&SMALL_FILES[..], &LONG_ELECTIONS].concat(),
            Self::Alone => [&SMALL_FILES[..], &SHORT_ELECTIONS].concat(),
        }
    }

    /// The keys as lines of a configuration file.
    pub(crate) fn toml(self) -> String {
        self.keys().iter().map(|(key, value)| format!("{key} = \"{value}\"\n")).collect()
    }

    /// The keys as environment variables.
    pub(crate) fn variables(self) -> impl Iterator<Item = (String, &'static str)> {
        let variable = |key: &str| format!("TIDELOG_{}", key.replace('.', "_").to_ascii_uppercase());
        self.keys().into_iter().map(move |(key, value)| (variable(key), value))
    }

    /// Gives the keys to a `tidelogd`. Its flags override them.
    pub fn apply(self, server: &mut Command) {
        server.envs(self.variables());
    }
}
