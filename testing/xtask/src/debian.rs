//! The programs and libraries that checks need from the system, by the names of Debian's packages.
//!
//! A check fails before it builds anything if one is missing. `cargo xtask verify --install` installs the missing ones.
//! A package counts as present if its probe succeeds, so other systems can provide the same files in their own way.
//!
//! The toolchains of Debian 12 are too old. So `--install` leaves them out, and a check names the version that it needs.

use std::collections::BTreeSet;

use crate::programs::{Failure, Program, Result, Workspace};

/// A package of Debian 12, or a toolchain that the user installs.
#[derive(Clone, Copy)]
pub(crate) struct Package {
    name: &'static str,
    /// A shell command that succeeds if the package is present.
    probe: &'static str,
    is_toolchain: bool,
}

pub(crate) const BUILDAH: Package = package("buildah", "command -v buildah");
pub(crate) const CHROMIUM: Package = package("chromium", "command -v chromium || command -v google-chrome");
pub(crate) const DPKG: Package = package("dpkg-dev", "command -v dpkg-shlibdeps");
pub(crate) const FAKETIME: Package = package("faketime", "command -v faketime");
pub(crate) const IP: Package = package("iproute2", "command -v ip");
pub(crate) const CURL: Package = package("curl", "command -v curl");
pub(crate) const JQ: Package = package("jq", "command -v jq");
pub(crate) const KCAT: Package = package("kcat", "command -v kcat");
pub(crate) const NATS: Package = package("nats-server", "command -v nats-server");
pub(crate) const NFT: Package = package("nftables", "command -v nft");
pub(crate) const OPENSSL: Package = package("openssl", "command -v openssl");
pub(crate) const PERF: Package = package("linux-perf", "command -v perf");
pub(crate) const PROMETHEUS: Package = package("prometheus", "command -v prometheus && command -v promtool");
pub(crate) const REGISTRY: Package = package("docker-registry", "command -v docker-registry");
pub(crate) const SSH: Package = package("openssh-client", "command -v ssh && command -v ssh-keygen");
pub(crate) const VALGRIND: Package = package("valgrind", "command -v valgrind && command -v vgdb");

pub(crate) const GCC: Package = toolchain("GCC 16", "test $(cc -dumpversion | cut -d. -f1) -ge 16");
pub(crate) const GO: Package =
    toolchain("Go 1.27", "go list -f {{context.ReleaseTags}} runtime | grep -w go1.27");
pub(crate) const JDK: Package = toolchain("JDK 25", "javac --release 25 --version");
pub(crate) const MAVEN: Package =
    toolchain("Maven 3.10", "mvn --version | grep -E 'Maven (3[.][1-9][0-9]|[4-9])'");
pub(crate) const NODE: Package =
    toolchain("Node.js 26", "command -v npm && test $(node --version | tr -d v | cut -d. -f1) -ge 26");
pub(crate) const PYTHON: Package =
    toolchain("Python 3.14", "python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 14))'");

/// What the build of librdkafka and its tests needs.
pub(crate) const LIBRDKAFKA_BUILD: &[Package] = &[
    package("g++", "command -v g++"),
    package("make", "command -v make"),
    package("libssl-dev", "test -e /usr/include/openssl/ssl.h"),
    package("zlib1g-dev", "test -e /usr/include/zlib.h"),
    package("libzstd-dev", "test -e /usr/include/zstd.h"),
    package("liblz4-dev", "test -e /usr/include/lz4.h"),
    package("rapidjson-dev", "test -e /usr/include/rapidjson"),
];

/// What makes and mounts the file systems that we test.
pub(crate) const FILE_SYSTEMS: &[Package] = &[
    PYTHON,
    IP,
    package("e2fsprogs", "command -v mkfs.ext4"),
    package("xfsprogs", "command -v mkfs.xfs"),
    package("btrfs-progs", "command -v mkfs.btrfs"),
];

/// What boots machines with systemd, Docker and Kubernetes in namespaces.
pub(crate) const MACHINES: &[Package] = &[PYTHON, IP, package("debootstrap", "command -v debootstrap")];

/// What compiles, links and runs programs for arm64 on another architecture.
pub(crate) const ARM64: &[Package] = &[
    package("gcc-aarch64-linux-gnu", "command -v aarch64-linux-gnu-gcc"),
    package("libc6-dev-arm64-cross", "test -e /usr/aarch64-linux-gnu/include/stdio.h"),
    package("qemu-user", "command -v qemu-aarch64"),
];

/// What publishes a release and its image.
pub(crate) const PUBLISHERS: &[Package] = &[PYTHON, BUILDAH, package("gh", "command -v gh")];

const fn package(name: &'static str, probe: &'static str) -> Package {
    Package { name, probe, is_toolchain: false }
}

const fn toolchain(name: &'static str, probe: &'static str) -> Package {
    Package { name, probe, is_toolchain: true }
}

/// Fails unless all `packages` are present.
pub(crate) fn require(workspace: &Workspace, packages: &[Package]) -> Result<()> {
    let toolchains = missing(workspace, packages.iter().filter(|package| package.is_toolchain));
    if !toolchains.is_empty() {
        return Err(Failure::Toolchains { names: Vec::from_iter(toolchains).join(", ") });
    }

    let packages = missing(workspace, packages.iter().filter(|package| !package.is_toolchain));
    if packages.is_empty() {
        Ok(())
    } else {
        Err(Failure::Missing { packages: Vec::from_iter(packages).join(" ") })
    }
}

/// Installs those of `packages` that are missing, except toolchains. Needs root if there are any.
pub(crate) fn install<'a>(
    workspace: &Workspace,
    packages: impl IntoIterator<Item = &'a Package>,
) -> Result<()> {
    let packages = missing(workspace, packages.into_iter().filter(|package| !package.is_toolchain));
    if packages.is_empty() {
        return Ok(());
    }

    let apt = || Program::new("apt-get").variable("DEBIAN_FRONTEND", "noninteractive");
    workspace.run(&apt().arguments(["update"]))?;
    workspace.run(&apt().arguments(["install", "--yes"]).arguments(packages))
}

fn missing<'a>(
    workspace: &Workspace,
    packages: impl IntoIterator<Item = &'a Package>,
) -> BTreeSet<&'static str> {
    let probe = |package: &Package| {
        Program::new("sh").arguments(["-c", &format!("PATH=$PATH:/usr/sbin; {}", package.probe)])
    };
    packages
        .into_iter()
        .filter(|package| !workspace.succeeds(&probe(package)))
        .map(|package| package.name)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failure_names_the_missing_packages() {
        let workspace = Workspace { root: ".".into(), target: "target".into() };
        let present = package("dash", "command -v sh");
        let absent = package("absent", "command -v no-such-program");
        assert!(require(&workspace, &[present]).is_ok());
        let failure = require(&workspace, &[present, absent]);
        assert!(matches!(failure, Err(Failure::Missing { packages }) if packages == "absent"));
    }

    #[test]
    fn an_old_toolchain_is_named_and_never_installed() {
        let workspace = Workspace { root: ".".into(), target: "target".into() };
        let old = toolchain("Old 2", "false");
        assert!(install(&workspace, &[old]).is_ok());
        let failure = require(&workspace, &[toolchain("New 1", "true"), old]);
        assert!(matches!(failure, Err(Failure::Toolchains { names }) if names == "Old 2"));
    }
}
