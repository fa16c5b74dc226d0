use super::*;

const RAM: u64 = 8 << 30;
/// What version 1 shows for a group without a limit.
const UNLIMITED: &str = "9223372036854771712\n";
const UNIFIED: &str = "25 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                       30 25 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

/// The memory of a process in `groups`. The names of `files` begin below `/sys/fs/cgroup`.
fn bytes(groups: &str, mounts: &str, files: &[(&str, &str)]) -> u64 {
    let read = |path: &Path| match path.to_str().unwrap() {
        "/proc/meminfo" => "MemTotal:        8388608 kB\nMemFree:          123456 kB\n".to_owned(),
        "/proc/self/cgroup" => groups.to_owned(),
        "/proc/self/mountinfo" => mounts.to_owned(),
        _ => {
            let found = files.iter().find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path);
            found.map_or("", |(_, text)| *text).to_owned()
        }
    };
    available(&read).unwrap().bytes
}

#[test]
fn the_lowest_limit_of_nested_groups_counts() {
    let groups = "0::/pods/shop/node\n";
    let mut files = vec![("pods/shop/node/memory.max", "max\n"), ("pods/other/memory.max", "1000\n")];
    assert_eq!(bytes(groups, UNIFIED, &files), RAM);
    files.extend([("pods/memory.max", "3000\n"), ("pods/shop/memory.max", "4000\n")]);
    assert_eq!(bytes(groups, UNIFIED, &files), 3000);
    files.push(("pods/shop/node/memory.high", "2000\n"));
    assert_eq!(bytes(groups, UNIFIED, &files), 2000);
}

#[test]
fn a_container_with_a_namespace_finds_its_limit_at_the_mount_point() {
    let files = [("memory.max", "5000\n")];
    assert_eq!(bytes("0::/\n", UNIFIED, &files), 5000);
    assert_eq!(bytes("0::/../other\n", UNIFIED, &files), RAM, "that limit is not its own");
}

#[test]
fn version_1_is_read_beside_an_empty_version_2_and_below_the_root_of_its_mount() {
    let groups = "5:cpu,cpuacct:/\n4:memory:/docker/a\\x2db/inner\n0::/\n";
    let mounts = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                  40 36 0:36 /docker/a\\134x2db /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                  46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
    let mut files = vec![("memory/inner/memory.limit_in_bytes", UNLIMITED)];
    assert_eq!(bytes(groups, mounts, &files), RAM);

    files.push(("memory/memory.limit_in_bytes", "7000\n"));
    assert_eq!(bytes(groups, mounts, &files), 7000);
    files.push(("memory/inner/memory.stat", "cache 5\nhierarchical_memory_limit 6000\n"));
    assert_eq!(bytes(groups, mounts, &files), 6000);
}

#[test]
fn without_these_files_the_memory_is_unknown() {
    assert_eq!(available(&|_: &Path| String::new()), None);
}
