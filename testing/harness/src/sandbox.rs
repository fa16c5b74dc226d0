//! The folder and the ports of one test, and the end of its processes.
//!
//! Many processes of a test are not its children: `tidelog up` detaches its nodes, and a worker
//! starts jobs. But all of them work in the folder of the test. So a sandbox kills each process
//! whose working directory is in that folder, before it removes the folder and frees the ports.

use std::path::{Path, PathBuf};

use procfs::process::all_processes;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tidelog_testkit::within;
use tidelog_tls::Authority;
use tidelog_tools::local::{Layout, Shape};
use tidelog_wire::ids::ClusterId;

use crate::Ports;
use crate::process::{KILL_TIMEOUT, has_ended};

/// A temporary folder and a block of ports. Dropping it kills the processes in the folder.
#[derive(Debug)]
pub struct Sandbox {
    /// Without links, as the kernel shows working directories.
    path: PathBuf,
    _folder: TempDir,
    ports: Ports,
}

impl Default for Sandbox {
    fn default() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self { path: folder.path().canonicalize().unwrap(), _folder: folder, ports: Ports::reserve() }
    }
}

impl Sandbox {
    /// The folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The first of its ports. See [`Ports::first`].
    pub fn base_port(&self) -> u16 {
        self.ports.first()
    }

    /// Creates the files of a new cluster in the folder. Starts no node.
    pub(crate) fn create_cluster(&self, nodes: u64) -> Layout {
        let shape = Shape { nodes: Some(nodes), base_port: Some(self.base_port()), ..Shape::default() };
        let authority = Authority::create(ClusterId(fastrand::u128(1..))).unwrap();
        Layout::make_with(self.path(), shape, &authority).unwrap()
    }

    fn processes(&self) -> impl Iterator<Item = procfs::process::Process> {
        let all = all_processes().into_iter().flatten().flatten();
        all.filter(|process| process.cwd().is_ok_and(|folder| folder.starts_with(&self.path)))
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let mut killed = Vec::new();
        // A process may start another one before it dies. So the last round must find none.
        drop(within(KILL_TIMEOUT, || {
            for process in self.processes() {
                if let Some(pid) = Pid::from_raw(process.pid) {
                    kill_process(pid, Signal::KILL).unwrap_or_default();
                }
                killed.push(process);
            }

            let is_empty = killed.is_empty();
            killed.retain(|process| !has_ended(process));
            is_empty
        }));
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_sandbox_ends_an_orphan_in_its_folder_and_no_process_of_another_test() {
        let orphan_in = |sandbox: &Sandbox| {
            let mut shell = Command::new("sh");
            shell.args(["-c", "mkdir below; cd below; sleep 600 >/dev/null 2>&1 & echo $!"]);
            let printed = shell.current_dir(sandbox.path()).output().unwrap().stdout;
            let pid = String::from_utf8(printed).unwrap().trim().parse().unwrap();
            procfs::process::Process::new(pid).unwrap()
        };

        let own = Sandbox::default();
        let other = Sandbox::default();
        assert_ne!(own.base_port(), other.base_port());
        let [orphan, neighbour] = [&own, &other].map(orphan_in);

        drop(own);

        assert!(has_ended(&orphan) && !has_ended(&neighbour));
    }
}
