//! A node of tidelog inside your program, and the interface for front-ends.
//!
//! ```text
//! your program ------- Server ---.
//! tidelog-native --.             |
//! tidelog-kafka ----+- FrontEnd -+-- Session --> Broker --> consensus --> engine
//! tidelog-http ----/
//! your protocol --'
//! ```
//!
//! # Embed a node
//! A [`Builder`] starts a node in any tokio runtime, alone or as a member of a cluster. The library installs no signal
//! handler, allocator or logger, and never ends the process. It logs with `tracing`.
//!
//! ```no_run
//! use std::time::Duration;
//! use tidelog_server::{NewRecord, Server};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let server = Server::builder("orders-data").start().await?;
//! server.ready().await?;
//! server.create_channel("orders", 1).await?;
//! server.append("orders", &[NewRecord::of(b"order-1", b"paid")]).await?;
//!
//! let mut search = server.search("orders").await?;
//! let page = server.read(&mut search, Duration::from_secs(1)).await?;
//! assert_eq!(page.records.len(), 1);
//! server.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Add a protocol
//! A [`FrontEnd`] translates one protocol into calls of a [`Session`]. The session applies the rules that hold for every
//! client, so the front-end has no code for them: see [`session`]. `docs/embedding/server.md` has two complete examples.

pub mod config;
mod front_end;
mod lines;
mod listeners;
mod server;
pub mod session;
pub mod tokens;

pub use front_end::{FrontEnd, Host, LiveValue, STOP_WITHIN, StopDelay};
pub use lines::Lines;
pub use server::builder::Builder;
pub use server::capacity::Capacity;
pub use server::credentials::create_certificates;
pub use server::error::ServerError;
pub use server::handle::{Phase, Server};
pub use server::ports::{Addresses, Ports};
pub use server::sources::SourceFiles;
pub use session::{Connection, Session, SessionError};
pub use tidelog_broker::{AppendedRecords, BoxedFuture, ChannelAppend, NewRecord};
/// The types in the requests of [`typed`], and in their answers.
pub use tidelog_messages as messages;
pub use tidelog_messages::protocol::{FoundRecord, Search, SearchPage, SearchPosition, SearchStart, typed};
pub use tidelog_wire::codes::{Code, Coded, ErrorText};
pub use tidelog_wire::ids::{NodeId, Offset, Partition};
