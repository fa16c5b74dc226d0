//! Checks certificate files, and finds the command that issues them again.
//!
//! There is such a command only if the key of the authority is in the folder of the certificate, and if the command
//! would write exactly that file. Otherwise a person must fetch a new one.

use std::path::{Path, PathBuf};

use tidelog_messages::protocol::{Level, NextStep};
use tidelog_tls::{Credentials, Holder, HostCredentials, PemFile};
use tidelog_wire::ids::{ClusterId, NodeId, TimestampMs};

use super::configuration::Settings;
use super::report::{Diagnosis, Kind, Report};
use super::shell;
use crate::files;
use crate::times::{now, to_the_second};

/// How long before its end a certificate is a finding: 14 days.
pub(super) const NOTICE_MS: i64 = 14 * 86_400_000;
/// Days for which a new certificate is valid.
pub(super) const DAYS: u32 = 365;
/// The certificate for Kafka clients that `tidelog up` issues, and its hosts.
const OF_UP: (&str, &str) = ("kafka-tls/127.0.0.1.pem", "--host 127.0.0.1 --host ::1 --host localhost");

/// The files of a node or a client.
#[derive(Clone, Debug)]
pub(super) struct PemPaths {
    pub(super) ca: PathBuf,
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
}

impl PemPaths {
    /// The configured files of a node, or those that it has created itself.
    pub(super) fn of_node(settings: Option<&Settings>, data_dir: &Path, node: NodeId) -> Option<Self> {
        let configured = |keys: &Settings| {
            Some(Self { ca: keys.path("tls.ca")?, cert: keys.path("tls.cert")?, key: keys.path("tls.key")? })
        };
        let own = |name: String| data_dir.join("tls").join(name);
        let cert = own(format!("node-{node}.pem"));
        let key = own(format!("node-{node}.key"));
        let own = Some(Self { ca: own("ca.pem".to_owned()), cert, key }).filter(|own| files::exists(&own.ca));
        settings.and_then(configured).or(own)
    }

    /// The files that a profile names.
    pub(super) fn of_profile(profile: &Path) -> Option<Self> {
        let written = Settings::parse(&files::read(profile).ok()?).ok()?;
        let path = |key| Some(profile.parent()?.join(written.text(key)?));
        Some(Self { ca: path("ca")?, cert: path("cert")?, key: path("key")? })
    }

    pub(super) fn load(&self) -> Result<Credentials, String> {
        let ca = read(&self.ca)?;
        let cert = read(&self.cert)?;
        let key = read(&self.key)?;
        Credentials::parse(&pem(&self.ca, &ca), &pem(&self.cert, &cert), &pem(&self.key, &key))
            .map_err(|error| error.to_string())
    }

    /// The command that issues the certificate of `holder` again.
    pub(super) fn renewal(&self, holder: &Holder) -> Option<String> {
        let (name, flag) = match holder {
            Holder::Node(node) => (format!("node-{node}"), format!("--node {node}")),
            Holder::Client(name) => (name.clone(), format!("--client {}", shell::quoted(name))),
            Holder::Authority => return None,
        };
        let dir = self.ca.parent()?;
        let written = [dir.join("ca.pem"), dir.join(format!("{name}.pem")), dir.join(format!("{name}.key"))];
        let is_same = written.iter().eq([&self.ca, &self.cert, &self.key]);
        let dir = files::absolute(dir).ok().filter(|dir| is_same && files::exists(&dir.join("ca.key")))?;
        Some(format!("{} certs issue --dir {} {flag} --days {DAYS}", shell::tidelog(), shell::path(&dir)))
    }

    fn step(&self, holder: &Holder) -> NextStep {
        renewing(self.renewal(holder), &self.cert)
    }
}

fn read(path: &Path) -> Result<String, String> {
    files::read(path).map_err(|error| error.to_string())
}

const fn pem<'a>(path: &'a Path, text: &'a str) -> PemFile<'a> {
    PemFile { path, text }
}

/// The command that issues the certificate for Kafka clients again, if `tidelog up` has issued it.
pub(super) fn kafka_renewal(cert: &Path) -> Option<String> {
    let (name, hosts) = OF_UP;
    let dir = files::absolute(cert.parent()?).ok()?;
    let is_of_up = cert.ends_with(name) && files::exists(&dir.with_file_name("cluster.toml"));
    (is_of_up && files::exists(&dir.join("ca.key"))).then(|| {
        format!("{} certs kafka --dir {} {hosts} --days {DAYS}", shell::tidelog(), shell::path(&dir))
    })
}

fn renewing(command: Option<String>, cert: &Path) -> NextStep {
    let cert = cert.display();
    match command {
        Some(command) => shell::run(command, format!("Replaces {cert} and its key, valid for {DAYS} days.")),
        None => shell::person(format!(
            "Issue a new certificate where the key of its authority is, and replace {cert} and its key: see \
             docs/operations/certificates.md. If the clock of this machine is wrong, correct it instead."
        )),
    }
}

/// A finding if a certificate has expired or does so soon. `expired` is its kind in the first case.
fn expiry(what: &str, expires: Option<TimestampMs>, expired: Kind, next: NextStep) -> Option<Diagnosis> {
    let end = expires?;
    let now = now();
    let evidence = format!("valid until {}, and this machine has {}", to_the_second(end), to_the_second(now));
    let found = match end.get().saturating_sub(now.get()) {
        ..=0 => Diagnosis::new(expired, Level::Unavailable, format!("{what} has expired"), next),
        1..NOTICE_MS => {
            Diagnosis::new(Kind::CertificateExpiring, Level::Degraded, format!("{what} expires soon"), next)
        }
        _ => return None,
    };
    Some(found.because([evidence]).risking("None. An expired certificate opens no new connection."))
}

/// Checks the certificate of a profile.
pub(super) fn check_client(profile: &Path, credentials: &Credentials, report: &mut Report) {
    let Some(paths) = PemPaths::of_profile(profile) else { return };
    let what = "the client certificate of the profile";
    let next = paths.step(credentials.holder());
    if let Some(found) = expiry(what, credentials.expires(), Kind::BadCertificate, next) {
        report.add(found);
    }
    report.checked.push("client certificate");
}

/// Checks the certificate of `node`. Returns its cluster, if it can be used.
pub(super) fn check_node(paths: &PemPaths, node: NodeId, report: &mut Report) -> Option<ClusterId> {
    report.checked.push("certificate");
    let holder = Holder::Node(node);
    let what = format!("the certificate of node {node}");
    let loaded = paths.load().and_then(|found| match found.holder() {
        own if *own == holder => Ok(found),
        other => Err(format!("{} belongs to {other}", paths.cert.display())),
    });
    let next = paths.step(&holder);

    match loaded {
        Ok(credentials) => {
            if let Some(found) = expiry(&what, credentials.expires(), Kind::BadCertificate, next) {
                report.add(found);
            }
            Some(credentials.cluster())
        }
        Err(error) => {
            report.add(unusable(&what, error, next));
            None
        }
    }
}

/// Checks the certificates for Kafka clients and for the admin API, if the node has them.
pub(super) fn check_hosts(settings: &Settings, report: &mut Report) {
    let all = [("kafka", "the certificate for Kafka clients"), ("admin", "the certificate of the admin API")];
    for (table, what) in all {
        let paths =
            settings.path(&format!("{table}.tls_cert")).zip(settings.path(&format!("{table}.tls_key")));
        let Some((cert, key)) = paths else { continue };
        let load = || {
            let texts = (read(&cert)?, read(&key)?);
            HostCredentials::parse(&pem(&cert, &texts.0), &pem(&key, &texts.1), None)
                .map_err(|error| error.to_string())
        };
        let next = renewing(kafka_renewal(&cert), &cert);
        let found = match load() {
            Ok(credentials) => expiry(what, credentials.expires(), Kind::CertificateExpiring, next),
            Err(error) => Some(unusable(what, error, next)),
        };
        found.into_iter().for_each(|found| report.add(found));
        report.checked.push(what);
    }
}

fn unusable(what: &str, error: String, next: NextStep) -> Diagnosis {
    Diagnosis::new(Kind::BadCertificate, Level::Unavailable, format!("{what} cannot be used"), next)
        .because([error])
}
