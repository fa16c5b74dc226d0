//! The server `tidelogd`: what a node offers to clients and operators.
//!
//! ```text
//! native (QUIC) ---.
//! kafka (TCP) ------+--> Broker --> NodeHandle (consensus)
//! admin (HTTP) -----+
//! another protocol -'
//! ```
//!
//! # How to add a protocol
//! A front-end translates one protocol into calls of [`Broker`]. It needs no knowledge of raft, and no
//! other folder changes. [`native`] is a complete example: its `requests` module is one match from
//! requests to calls.
//!
//! The broker has a method for each feature, such as [`Broker::records`]. Its result takes the calls.
//!
//! | a client wants to | call | guarantee on return |
//! |---|---|---|
//! | produce | [`Records::produce`] | a quorum has persisted the batch |
//! | fetch | [`Records::fetch`] | whole committed batches, with the records exactly as sent |
//! | wait for new records | the same, with `min_bytes` and `max_wait_ms` | enough bytes, or the time is over |
//! | wait for commits | [`Records::offset_at`] with `Latest` | the offset covers everything acknowledged before |
//! | fetch from several logs at once | [`Records::fetch_many`] | the same, with common limits |
//! | list offsets | [`Records::offset_at`] with `Earliest`, `Latest` or a time | one offset |
//! | create, delete channels | [`Channels::create_channels`], [`Channels::delete_channel`] | all logs are open, or closed |
//! | delete old records | [`Channels::trim`] | a quorum has persisted the new log start |
//! | find the leaders | [`ClusterAdmin::metadata`] | the leader of each partition, as far as this node knows |
//! | produce idempotently | [`Channels::init_producer`] | an id that no other producer has |
//! | store a position | [`Channels::set_cursor`], [`Channels::cursors`] | a quorum has persisted the position |
//! | see and reset consumer groups | [`ConsumerGroups::answer`] | a quorum has persisted the change |
//! | name channels by name or UUID | [`Channels::find_log`] | the log of a partition |
//! | see members and replicas | [`ClusterAdmin::members`], [`ClusterAdmin::node_status`] | |
//! | list and change users and permissions | [`Access::answer`] | a quorum has persisted the change |
//!
//! Batches of one log are appended in the order of the calls of [`Records::produce`]. A batch with a
//! producer id is appended once, however often the client sends it.
//!
//! There is one type for the view of a node ([`NodeInfo`]), of a channel ([`ChannelInfo`]) and of a
//! replica ([`GroupInfo`]). The broker returns them, the native protocol sends them, and admin HTTP
//! prints them as JSON.
//!
//! # Errors
//! Every call fails with a [`BrokerError`]. [`BrokerError::reply`] sums it up: map its code to the error
//! codes of your protocol, and [`Retry`] to its retry rules. The text begins with a code that has a
//! page in `docs/errors`.
//!
//! | [`Retry`] | was something done? | the client should |
//! |---|---|---|
//! | `Here` | no | retry on the same node after the pause |
//! | `Leader` | no | refresh its metadata, then retry on the leader |
//! | `Never` | no | give up, or correct the request |
//! | `MayHaveCommitted` | unknown | retry only idempotent requests, and check the result of others |
//!
//! Two codes with `Never` have a better answer than to give up. After
//! [`ErrorCode::GenerationMismatch`] a client refreshes its metadata and starts at the offsets of
//! the new channel. After [`ErrorCode::DamagedRange`] it reads from another replica.
//!
//! # Rules for a front-end
//! - Serve each connection with a broker of its own, from [`Broker::serve_as`]. It allows only what the
//!   client may do.
//! - Bound everything that a client can make a node hold: connections, requests, and bytes of
//!   responses. [`Records::fetch`] takes a [`ResponseBudget`](tidelog_broker::ResponseBudget) for that.
//! - Call [`Records::append`] in the order in which the batches arrive. The call proposes the batch. Its result only waits.
//! - Ask a [`Meter`](tidelog_broker::Meter) before you read a batch or begin a fetch. [`Broker::call`] does that itself.
//! - Take the memory of each request from the node's [`RequestBudget`](budget::RequestBudget).
//! - Run each request in the [`ThreadShare`](thread_shares::ThreadShare) of its principal.
//! - In `stop`, refuse new requests, answer those under way, and complete in the given time. The server has called
//!   [`begin_stop`](tidelog_broker::Context::begin_stop) before, so no request waits for records that may never come.
//!
//! [`server`] starts and stops the whole node.
//!
//! [`Access::answer`]: tidelog_broker::Access::answer
//! [`Channels::create_channels`]: tidelog_broker::Channels::create_channels
//! [`Channels::cursors`]: tidelog_broker::Channels::cursors
//! [`Channels::delete_channel`]: tidelog_broker::Channels::delete_channel
//! [`Channels::find_log`]: tidelog_broker::Channels::find_log
//! [`Channels::init_producer`]: tidelog_broker::Channels::init_producer
//! [`Channels::set_cursor`]: tidelog_broker::Channels::set_cursor
//! [`Channels::trim`]: tidelog_broker::Channels::trim
//! [`ClusterAdmin::members`]: tidelog_broker::ClusterAdmin::members
//! [`ClusterAdmin::metadata`]: tidelog_broker::ClusterAdmin::metadata
//! [`ClusterAdmin::node_status`]: tidelog_broker::ClusterAdmin::node_status
//! [`ConsumerGroups::answer`]: tidelog_broker::ConsumerGroups::answer
//! [`Records::append`]: tidelog_broker::Records::append
//! [`Records::fetch`]: tidelog_broker::Records::fetch
//! [`Records::fetch_many`]: tidelog_broker::Records::fetch_many
//! [`Records::offset_at`]: tidelog_broker::Records::offset_at
//! [`Records::produce`]: tidelog_broker::Records::produce
//! [`NodeInfo`]: tidelog_messages::protocol::NodeInfo
//! [`ChannelInfo`]: tidelog_messages::protocol::ChannelInfo
//! [`GroupInfo`]: tidelog_messages::protocol::GroupInfo
//! [`BrokerError`]: tidelog_broker::BrokerError
//! [`BrokerError::reply`]: tidelog_broker::BrokerError::reply
//! [`Retry`]: tidelog_messages::protocol::Retry
//! [`ErrorCode::GenerationMismatch`]: tidelog_messages::protocol::ErrorCode::GenerationMismatch
//! [`ErrorCode::DamagedRange`]: tidelog_messages::protocol::ErrorCode::DamagedRange

mod admin;
mod budget;
mod config;
mod connections;
mod kafka;
mod listeners;
mod log_lines;
mod login_limiter;
mod native;
mod refusal;
mod server;
mod thread_shares;
mod tokens;

use std::io;
use std::path::Path;
use std::process::ExitCode;

use config::{ConfigError, Invocation};
#[cfg(doc)]
use tidelog_broker::Broker;

/// Exit code for a wrong configuration. Nothing was started.
const EXIT_CONFIGURATION: u8 = 2;

/// Reads the configuration, then runs a node until it is told to stop.
#[expect(
    clippy::disallowed_methods,
    reason = "only this function reads the environment and the configuration file"
)]
#[must_use]
pub fn run() -> ExitCode {
    let loaded =
        config::load(std::env::args_os().skip(1), std::env::vars_os(), |path| std::fs::read_to_string(path));
    let arguments: Vec<String> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let advice = |data_dir: Option<&Path>| {
        refusal::advice(&arguments, std::env::var_os("TIDELOG_CONFIG").map(Into::into), data_dir)
    };
    match loaded {
        Ok(Invocation::Print(text)) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Ok(Invocation::Check(configuration)) => {
            print!("{}\n{}", configuration.effective(), server::limits_as_comments(&configuration));
            ExitCode::SUCCESS
        }
        Ok(Invocation::Run { configuration, mode }) => {
            server::run(&configuration, mode, &advice(Some(&configuration.settings.data_dir))).into()
        }
        Err(ConfigError::Usage(error)) if !error.use_stderr() => error.exit(),
        Err(error) => {
            // The text for a wrong flag has several lines.
            let separator = if matches!(error, ConfigError::Usage(_)) { "" } else { "; " };
            eprintln!("{error}{separator}{}", advice(None));
            ExitCode::from(EXIT_CONFIGURATION)
        }
    }
}

/// A front-end did not start.
#[derive(Debug, thiserror::Error)]
#[error("E2207 the {front_end} front-end cannot serve: {source}; free its address, or configure another one")]
pub(crate) struct StartError {
    pub(crate) front_end: &'static str,
    pub(crate) source: io::Error,
}
