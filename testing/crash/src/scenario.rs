//! The interface between the enumeration and its workloads.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::directory::NewIdentity;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_wire::ids::{ClusterId, Incarnation, NodeId};

/// The result of a check or a step.
pub(crate) type Result<T, E = Breach> = std::result::Result<T, E>;

/// Description of a violated guarantee, or of a failed step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Breach(pub(crate) String);

impl Breach {
    /// Converts an error of an operation that must not fail. For `map_err`.
    pub(crate) fn by<E: Display>(doing: &str) -> impl FnOnce(E) -> Self {
        let doing = doing.to_owned();
        move |error| Self(format!("{doing}: {error}"))
    }
}

/// Fails with the message `what` if `is` is `false`.
///
/// # Errors
/// [`Breach`] with the message.
pub(crate) fn holds(is: bool, what: impl FnOnce() -> String) -> Result<()> {
    if is { Ok(()) } else { Err(Breach(what())) }
}

/// Path of the data directory in all workloads.
pub(crate) fn data() -> &'static Path {
    Path::new("/data")
}

/// A disk with a formatted data directory.
///
/// # Errors
/// [`Breach`] if the directory cannot be formatted.
pub(crate) fn formatted() -> Result<SimDisk> {
    let disk = SimDisk::new(0);
    let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };
    Engine::format(&disk.storage(), data(), new).map_err(Breach::by("format"))?;
    Ok(disk)
}

/// A workload, and the checks of its recovery.
pub(crate) trait Scenario: Sync {
    /// Data that was acknowledged (must be there), and data that was requested (may be there).
    ///
    /// The default value applies to a newly formatted data directory.
    type Guarantee: Clone + Debug + Default + Send + Sync + 'static;
    /// State of a running process. Dropping it is a clean shutdown.
    type Process;

    /// Name of the workload: one word. It is part of the names of states, so it should not change.
    fn name(&self) -> &'static str;

    /// Runs the workload on a disk without faults and with a newly formatted data directory. Calls
    /// `tell` with the new guarantee **before** each request (the data may be there) and after each
    /// acknowledgement (the data must be there).
    ///
    /// # Errors
    /// [`Breach`] if any step fails.
    fn work(&self, storage: &Arc<dyn Storage>, tell: &dyn Fn(Self::Guarantee)) -> Result<()>;

    /// Starts on the existing files and checks them. Returns the new guarantee: all data that this
    /// start has found counts as acknowledged, because clients may read it.
    fn open(
        &self,
        storage: &Arc<dyn Storage>,
        guarantee: &Self::Guarantee,
    ) -> Result<(Self::Process, Self::Guarantee)>;

    /// A clean shutdown and a new start.
    fn restart(
        &self,
        held: Self::Process,
        storage: &Arc<dyn Storage>,
        guarantee: &Self::Guarantee,
        tell: &dyn Fn(Self::Guarantee),
    ) -> Result<(Self::Process, Self::Guarantee)> {
        drop(held);
        let (held, shown) = self.open(storage, guarantee)?;
        tell(shown.clone());
        Ok((held, shown))
    }

    /// Continues the workload, and gets more data acknowledged. Calls `tell` as [`Scenario::work`]
    /// does.
    fn continue_work(
        &self,
        held: &mut Self::Process,
        guarantee: &Self::Guarantee,
        tell: &dyn Fn(Self::Guarantee),
    ) -> Result<Self::Guarantee>;

    /// Whether the file must keep its bytes at every further start. This excludes files that each
    /// start changes, for example the boot epoch and the first batch of raft-engine.
    fn is_steady(&self, path: &Path) -> bool;
}
