//! Checks that the user of a node can use its data directory, its raft volume and its certificates.
//!
//! The doctor often runs as root, who may do everything. So it judges by owners and modes.

#![expect(clippy::disallowed_methods, reason = "the storage trait shows neither owners nor modes")]

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};
use tidelog_engine::storage::Storage as _;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::{Level, NextStep};

use super::configuration::{Settings, Start};
use super::machine::listing;
use super::report::{Diagnosis, Kind, Report};
use super::shell;
use crate::owners::IDENTITY;

/// systemd gives this folder to the user of the unit.
const STATE_DIR: &str = "/var/lib/tidelog";
/// The keys that name files which a start reads.
const READ: [&str; 8] = [
    "tls.ca",
    "tls.cert",
    "tls.key",
    "kafka.tls_cert",
    "kafka.tls_key",
    "admin.tls_cert",
    "admin.tls_key",
    "encryption.key_file",
];

#[derive(Clone, Copy)]
struct User {
    uid: u32,
    gid: u32,
}

impl User {
    /// The user of the node. `None` if that is root, or unknown.
    fn of_node(dir: &Path, start: &Start) -> Option<Self> {
        let owner =
            |path: &Path| fs::metadata(path).ok().map(|facts| Self { uid: facts.uid(), gid: facts.gid() });
        // A new disk shows no user, and the node's error asks its own user to run the doctor.
        let is_new = OsStorage.list(dir).is_ok_and(|entries| entries.is_empty());
        let caller = Self { uid: geteuid().as_raw(), gid: getegid().as_raw() };
        let of_unit = owner(Path::new(STATE_DIR)).filter(|_| start.is_unit());
        let known =
            [owner(&dir.join(IDENTITY)), of_unit, owner(dir).filter(|_| is_new), is_new.then_some(caller)];
        known.into_iter().flatten().find(|user| user.uid != 0)
    }

    /// Whether this user certainly lacks the permission `bit` of a file of another one. It may be in further groups.
    fn lacks(self, bit: u32, facts: &Metadata) -> bool {
        let may_be_member = facts.gid() == self.gid || facts.gid() != 0;
        facts.uid() != self.uid
            && facts.mode() & bit == 0
            && !(may_be_member && facts.mode() & (bit << 3) != 0)
    }
}

fn shown((path, facts): &(PathBuf, Metadata)) -> String {
    format!("{}: user {}, mode {:o}", path.display(), facts.uid(), facts.mode() & 0o777)
}

fn deny(summary: &str, next: NextStep, evidence: Vec<String>, report: &mut Report) {
    if !evidence.is_empty() {
        report.add(Diagnosis::new(Kind::NoPermission, Level::Unavailable, summary, next).because(evidence));
    }
}

/// Returns whether this process can read all files of the node.
pub(super) fn check(dir: &Path, start: &Start, settings: Option<&Settings>, report: &mut Report) -> bool {
    report.checked.push("permissions");
    let user = User::of_node(dir, start);
    let sudo = start.sudo();
    let mut is_readable = check_folder(dir, user, sudo, report);
    if let Some(volume) = settings.and_then(|settings| settings.path("raft.dir")) {
        is_readable &= check_folder(&volume, user, sudo, report);
    }

    match user {
        Some(user) => check_certificates(user, settings, sudo, report),
        None => {
            report.skip("the owners of files, if the node does not run as root: run the doctor as its user");
        }
    }

    if let Some(facts) = fs::metadata(dir).ok().filter(|facts| facts.mode() & 0o007 != 0) {
        let next =
            shell::run(format!("{sudo}chmod o-rwx {}", shell::path(dir)), "Closes it for other users.");
        let summary = "all users of this machine can look into the data directory";
        let found = Diagnosis::new(Kind::OpenToOthers, Level::Degraded, summary, next);
        report.add(found.because([shown(&(dir.to_owned(), facts))]));
    }
    is_readable
}

fn check_folder(dir: &Path, user: Option<User>, sudo: &str, report: &mut Report) -> bool {
    let all = listing(dir);
    let before = report.diagnoses().count();
    let such = |is_such: &dyn Fn(&Path, &Metadata) -> bool| -> Vec<String> {
        all.iter().filter(|(path, facts)| !facts.is_symlink() && is_such(path, facts)).map(shown).collect()
    };

    if let Some(user) = user {
        // The folder itself may be a volume of another user.
        let foreign =
            such(&|path, facts| if path == dir { user.lacks(0o2, facts) } else { facts.uid() != user.uid });
        // A wrong path may name a folder of the system, whose files must keep their owners.
        let is_own = [IDENTITY, "raft"].iter().any(|name| dir.join(name).is_dir());
        let next = match is_own || all.len() == 1 {
            true => shell::run(
                format!("{sudo}chown -R {}:{} {}", user.uid, user.gid, shell::path(dir)),
                format!(
                    "Gives all files to user {}, so the node must run as this user. Run it as root.",
                    user.uid
                ),
            ),
            false => shell::person(format!("Check this path. If it is right, give it to user {}.", user.uid)),
        };
        deny("files belong to another user than the node", next, foreign, report);
    }

    let closed = such(&|_, facts| {
        let needed = if facts.is_dir() { 0o700 } else { 0o600 };
        facts.mode() & needed != needed
    });
    let next = shell::run(
        format!("{sudo}chmod -R u+rwX {}", shell::path(dir)),
        "Lets their owner read and write them.",
    );

    deny("the node cannot read or write some of its files", next, closed, report);
    // A running node removes files meanwhile.
    let hidden = such(&|path, _| access(path, Access::READ_OK).is_err_and(|error| error != Errno::NOENT));
    let is_readable = hidden.is_empty();
    if report.diagnoses().count() == before {
        let next = shell::person("Run the node and the doctor as the user that owns these files.");
        deny("this user cannot read the files of the node", next, hidden, report);
    }
    is_readable
}

fn check_certificates(user: User, settings: Option<&Settings>, sudo: &str, report: &mut Report) {
    let mut closed: Vec<(PathBuf, Metadata)> = Vec::new();
    // Any other user than root notices it when it reads them.
    for path in READ.iter().filter(|_| geteuid().is_root()).filter_map(|key| settings?.path(key)) {
        if closed.iter().all(|(known, _)| *known != path) {
            closed.extend(
                fs::metadata(&path).ok().filter(|facts| user.lacks(0o4, facts)).map(|facts| (path, facts)),
            );
        }
    }

    let paths = closed.iter().map(|(path, _)| shell::path(path)).collect::<Vec<_>>().join(" ");
    let command = format!("{sudo}chgrp {} {paths} && {sudo}chmod g+r {paths}", user.gid);
    let next = shell::run(command, "Lets the group of the node read them.");
    deny("the node cannot read its certificates or keys", next, closed.iter().map(shown).collect(), report);
}
