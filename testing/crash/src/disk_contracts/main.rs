//! What tidelog expects of a file system. The simulation is only as good as its disk, so the same contracts run on the
//! simulated disk and on real file systems.
//!
//! A contract allows all that one of the tested file systems does. The tests of this program run the contracts on the simulated
//! disk. `cargo xtask file-systems` runs the program itself, as `tidelog-disk-contracts DIR`, and causes the faults that it
//! asks for (`testing/system/disks/test_contracts.py`).
//!
//! Not here: the states that a power cut may leave of unsynced changes (`tidelog-crash-states`).

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a broken contract panics, as a test does")]

/// Each function with its name.
macro_rules! named {
    ($($contract:ident),* $(,)?) => { &[$((stringify!($contract), $contract)),*] };
}

mod disks;
mod faults;
mod sound;

use std::path::{Path, PathBuf};

use clap::Parser;
use tidelog_engine::storage::create_dir_durably;

use disks::{Disk, RealDisk};

/// Checks the contracts of a file system. Prints a line for each fault, and waits for a line that confirms it.
#[derive(Debug, Parser)]
#[command(name = "tidelog-disk-contracts", version)]
struct Arguments {
    /// The mount point of an empty file system.
    dir: PathBuf,
}

fn main() {
    check_all(&RealDisk, &Arguments::parse().dir);
}

fn check_all(disk: &dyn Disk, root: &Path) {
    let begin = |name| {
        eprintln!("{name}");
        let dir = root.join(name);
        create_dir_durably(disk.storage(), root, &dir).unwrap();
        dir
    };
    for (name, contract) in sound::CONTRACTS {
        contract(disk.storage(), &begin(name));
    }
    for (name, contract) in faults::CONTRACTS {
        contract(disk, &begin(name));
    }
}

#[cfg(test)]
mod tests {
    use tidelog_engine::storage::os::OsStorage;
    use tidelog_engine::storage::sim_disk::SimDisk;

    use super::*;

    #[test]
    fn the_simulated_disk_keeps_all_contracts() {
        for copies_on_write in [false, true] {
            let disk = SimDisk::new(1);
            disk.set_copy_on_write(copies_on_write);
            check_all(&disk, Path::new("/"));
        }
    }

    #[test]
    fn the_temporary_folder_keeps_the_contracts_without_faults() {
        for (name, contract) in sound::CONTRACTS {
            eprintln!("{name}");
            contract(&OsStorage, tempfile::tempdir().unwrap().path());
        }
    }
}
