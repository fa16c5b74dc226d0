//! What the machine grants this process: memory and open files.
//!
//! 1. `/proc/meminfo` has the RAM.
//! 2. `/proc/self/cgroup` names the control groups of the process, and `/proc/self/mountinfo` their directories. A machine
//!    may have the versions 1 and 2 at once.
//! 3. The limit of a group also binds the groups below it. So the lowest limit up to the mount point counts.
//!
//! A file that is missing or has no number sets no limit. The node reads all this once, at its start.
//!
//! Not here: what the node makes of it (`super::capacity`).

#[cfg(test)]
mod tests;

use std::path::{Component, Path, PathBuf};

use rustix::process::{Resource, getrlimit};

/// The limits of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Machine {
    /// `None` if it is unknown.
    pub(super) memory: Option<AvailableMemory>,
    /// `None` if there is no limit.
    pub(super) open_files: Option<u64>,
}

/// The memory that the process can get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AvailableMemory {
    pub(super) bytes: u64,
    /// What limits it, as a part of a sentence.
    pub(super) source: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CgroupVersion {
    One,
    Two,
}

impl Machine {
    /// Reads the limits.
    #[expect(clippy::disallowed_methods, reason = "these files describe the real process")]
    pub(super) fn read() -> Self {
        // The name of an unrelated mount point may be no UTF-8.
        let read =
            |path: &Path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
        Self { memory: available(&read), open_files: getrlimit(Resource::Nofile).current }
    }
}

/// The lowest limit of memory. `read` returns the text of a file, which is empty if it cannot be read.
fn available(read: &dyn Fn(&Path) -> String) -> Option<AvailableMemory> {
    let ram = number_after("MemTotal:", &read(Path::new("/proc/meminfo")))
        .map(|kib| AvailableMemory { bytes: kib.saturating_mul(1024), source: "the machine's RAM" });
    let groups = read(Path::new("/proc/self/cgroup"));
    let mounts = read(Path::new("/proc/self/mountinfo"));
    let of_groups = mounts
        .lines()
        .filter_map(|mount| limit_in(mount, &groups, read))
        .map(|bytes| AvailableMemory { bytes, source: "the container's limit" });
    ram.into_iter().chain(of_groups).min_by_key(|available| available.bytes)
}

/// The lowest limit of the process in the file system that a line of `mountinfo` describes.
fn limit_in(mount: &str, groups: &str, read: &dyn Fn(&Path) -> String) -> Option<u64> {
    let (places, file_system) = mount.split_once(" - ")?;
    let version = match file_system.split(' ').collect::<Vec<_>>().as_slice() {
        ["cgroup2", ..] => CgroupVersion::Two,
        ["cgroup", .., options] if names_memory(options) => CgroupVersion::One,
        _ => return None,
    };
    let mut places = places.split(' ').skip(3).map(unescaped);
    let root = places.next()?;
    let mount_point = places.next()?;

    // A container often sees only its own part of the hierarchy.
    let own = group(groups, version)?.strip_prefix(&root).ok()?;
    if own.components().any(|part| part == Component::ParentDir) {
        return None;
    }

    let limits = own.ancestors().flat_map(|one| {
        let text = |name: &str| read(&mount_point.join(one).join(name));
        let number = |name: &str| text(name).trim().parse::<u64>().ok();
        match version {
            // The second one includes the groups above the mount point.
            CgroupVersion::One => [
                number("memory.limit_in_bytes"),
                number_after("hierarchical_memory_limit ", &text("memory.stat")),
            ],
            // Above the second one, the kernel slows the process down.
            CgroupVersion::Two => [number("memory.max"), number("memory.high")],
        }
    });
    limits.flatten().min()
}

/// The control group of the process in the hierarchy that limits memory.
fn group(groups: &str, version: CgroupVersion) -> Option<&Path> {
    groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_it = match version {
            CgroupVersion::One => names_memory(controllers),
            CgroupVersion::Two => controllers.is_empty(),
        };
        is_it.then_some(Path::new(path))
    })
}

fn names_memory(controllers: &str) -> bool {
    controllers.split(',').any(|name| name == "memory")
}

/// A path of `mountinfo`. The names of systemd's units often have backslashes.
fn unescaped(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\134", "\\").into()
}

/// The number in the line of `text` that begins with `name`.
fn number_after(name: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
