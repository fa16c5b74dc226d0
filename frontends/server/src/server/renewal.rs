//! Renewal of certificates while the node runs.
//!
//! The node has a certificate of the cluster, and may have others for Kafka clients and for admin HTTP.
//! All are treated alike.
//!
//! 1. The node reads the certificate files again after SIGHUP, and every 30 s.
//! 2. If the files contain a new valid certificate, new connections use it. Existing connections do
//!    not change.
//! 3. If the new certificate is not valid, the old one stays in use. The node reports the error in
//!    its log and in a metric.
//! 4. The node also warns if clients refuse the certificate in use: after the start, after a
//!    renewal, and when it expires.
//!
//! Certificate and key are two files, so the node may read them while a tool replaces them. It
//! therefore reports an error only if it finds it twice in a row. After SIGHUP it reports an error
//! at once.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::directory::{Clock as _, SystemClock};
use tidelog_engine::storage::Storage;
use tidelog_tls::{Credentials, HostCredentials};
use tidelog_wire::address::Host;
use tidelog_wire::ids::{NodeId, TimestampMs};
use tokio::sync::watch;

use super::blocking;
use super::credentials::{self, PemPaths};
use super::error::ServerError;
use super::host_certificates::{self, CertificateWarning, HostFiles};
use tidelog_broker::Broker;

/// Interval between two checks of the files.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Checks the files.
pub(super) struct Renewal {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) renewed: Vec<RenewableCertificate>,
    pub(super) broker: Arc<Broker>,
}

/// A certificate that the node presents, and its files.
pub(super) enum RenewableCertificate {
    /// For nodes and native clients.
    Node { paths: PemPaths, node: NodeId, credentials: Credentials },
    /// For Kafka clients, which connect to these hosts.
    Host { files: HostFiles, credentials: HostCredentials, hosts: Vec<Host> },
    /// For admin HTTP, which has this host in the catalogue.
    Admin { files: HostFiles, credentials: HostCredentials, host: Host },
}

impl RenewableCertificate {
    /// Uses the certificate in the files from now on. Returns `false` if it is in use already.
    fn renew(&self, storage: &dyn Storage) -> Result<bool, ServerError> {
        let now = SystemClock::default().wall();
        Ok(match self {
            Self::Node { paths, node, credentials } => {
                credentials.renew(&credentials::load(storage, paths, *node)?, now)?
            }
            Self::Host { files, credentials, .. } | Self::Admin { files, credentials, .. } => {
                credentials.renew(&files.load(storage)?, now)?
            }
        })
    }

    fn path(&self) -> &Path {
        match self {
            Self::Node { paths, .. } => &paths.cert,
            Self::Host { files, .. } | Self::Admin { files, .. } => &files.cert,
        }
    }

    /// Why clients will refuse the certificate in use. Nodes and native clients report that themselves.
    fn unfit(&self, now: TimestampMs) -> Vec<CertificateWarning> {
        match self {
            Self::Node { .. } => Vec::new(),
            Self::Host { files, credentials, hosts } => {
                host_certificates::unfit(&files.cert, credentials, hosts, now)
            }
            Self::Admin { files, credentials, host } => {
                let found =
                    host_certificates::unfit(&files.cert, credentials, std::slice::from_ref(host), now);
                found.into_iter().map(CertificateWarning::for_admin).collect()
            }
        }
    }

    fn expires(&self) -> Option<TimestampMs> {
        match self {
            Self::Node { credentials, .. } => credentials.expires(),
            Self::Host { credentials, .. } | Self::Admin { credentials, .. } => credentials.expires(),
        }
    }
}

/// Why the files are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// The interval is over.
    Timer,
    /// The program has asked for it, as `tidelogd` does after SIGHUP.
    Reload,
}

impl Renewal {
    /// Checks the files until the node stops. Handles also a reload that was asked for before this call.
    pub(super) async fn run(mut self, mut reloads: watch::Receiver<()>) {
        let mut complaints: Vec<Option<Complaint>> = vec![None; self.renewed.len()];
        let mut warned = Vec::new();
        while !self.broker.is_stopping() {
            warned = self.warn(&warned, SystemClock::default().wall());
            let trigger = tokio::select! {
                Ok(()) = reloads.changed() => Trigger::Reload,
                () = tokio::time::sleep(LOOK_EVERY) => Trigger::Timer,
            };
            let checking = blocking(move || {
                for (renewed, complaint) in self.renewed.iter().zip(&mut complaints) {
                    *complaint = self.check(renewed, trigger, complaint.take());
                }
                Ok((self, complaints))
            });
            let Ok(checked) = checking.await else { return };
            (self, complaints) = checked;
        }
    }

    /// Logs why clients will refuse a certificate, unless `before` has it. Returns all such reasons.
    fn warn(&self, before: &[CertificateWarning], now: TimestampMs) -> Vec<CertificateWarning> {
        let found: Vec<CertificateWarning> =
            self.renewed.iter().flat_map(|renewed| renewed.unfit(now)).collect();
        for unfit in found.iter().filter(|unfit| !before.contains(unfit)) {
            tracing::warn!("{unfit}");
        }
        found
    }

    /// Checks the files of a certificate once. Returns the error, if any.
    fn check(
        &self,
        renewed: &RenewableCertificate,
        trigger: Trigger,
        before: Option<Complaint>,
    ) -> Option<Complaint> {
        let path = renewed.path().display();
        match renewed.renew(self.storage.as_ref()) {
            Ok(true) => {
                self.broker.counts().certificate_renewals.inc();
                let expires = renewed.expires().map_or(-1, |end| end.get() / 1000);
                tracing::info!(%path, expires, "the certificate was renewed; new connections use it");
                None
            }
            Ok(false) => {
                if trigger == Trigger::Reload {
                    tracing::info!(%path, "the file contains the certificate that is in use");
                }
                None
            }
            Err(error) => {
                let text = error.to_string();
                let times = before.filter(|before| before.text == text).map_or(1, |before| before.times + 1);
                if trigger == Trigger::Reload || times == 2 {
                    self.broker.counts().certificate_refusals.inc();
                    tracing::error!("{text}; the old certificate stays in use");
                }
                Some(Complaint { text, times })
            }
        }
    }
}

/// An error in the files, and the number of consecutive checks that found it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Complaint {
    text: String,
    times: u64,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidelog_engine::storage::os::OsStorage;
    use tidelog_engine::storage::replace_file;
    use tidelog_tls::{Authority, HostAuthority, PemPair};
    use tidelog_wire::ids::ClusterId;

    use super::*;
    use tidelog_broker::test_node::LIMITS;

    struct Scene {
        folder: tempfile::TempDir,
        renewal: Renewal,
    }

    impl Scene {
        fn expires(&self) -> Option<TimestampMs> {
            self.renewal.renewed[0].expires()
        }

        fn check(&self, trigger: Trigger, before: Option<Complaint>) -> Option<Complaint> {
            self.renewal.check(&self.renewal.renewed[0], trigger, before)
        }
    }

    fn write(folder: &Path, pair: &PemPair) {
        replace_file(&OsStorage, &folder.join("n.pem"), pair.cert.as_bytes()).unwrap();
        replace_file(&OsStorage, &folder.join("n.key"), pair.key.as_bytes()).unwrap();
    }

    fn scene() -> (Scene, Authority) {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId(7)).unwrap();
        let path = folder.path();
        replace_file(&OsStorage, &path.join("ca.pem"), authority.cert_pem().as_bytes()).unwrap();
        write(path, &authority.issue_node(NodeId(0)).unwrap());

        let paths = PemPaths { ca: path.join("ca.pem"), cert: path.join("n.pem"), key: path.join("n.key") };
        let limits = LIMITS;
        let renewal = Renewal {
            storage: Arc::new(OsStorage),
            renewed: vec![RenewableCertificate::Node {
                credentials: credentials::load(&OsStorage, &paths, NodeId(0)).unwrap(),
                paths,
                node: NodeId(0),
            }],
            broker: Arc::new(Broker::new(
                NodeId(0),
                limits,
                BTreeSet::new(),
                Arc::default(),
                tidelog_broker::Effects::system(),
            )),
        };
        (Scene { folder, renewal }, authority)
    }

    #[tokio::test]
    async fn a_new_certificate_is_taken_and_a_broken_one_leaves_the_old_in_use() {
        let (scene, authority) = scene();
        let folder = scene.folder.path();
        let counts = scene.renewal.broker.counts();
        assert_eq!(scene.check(Trigger::Reload, None), None);
        assert_eq!(counts.certificate_renewals.get(), 0);

        let end = TimestampMs(SystemClock::default().wall().get() / 1000 * 1000 + 3_600_000);
        let authority = authority.expiring(end);
        write(folder, &authority.issue_node(NodeId(0)).unwrap());
        assert_eq!(scene.check(Trigger::Timer, None), None);
        assert_eq!((counts.certificate_renewals.get(), scene.expires()), (1, Some(end)));

        // A certificate of another node. After one check it may be half of a new pair. After two it
        // is an error.
        write(folder, &authority.issue_node(NodeId(1)).unwrap());

        let once = scene.check(Trigger::Timer, None);
        assert_eq!(counts.certificate_refusals.get(), 0);
        let twice = scene.check(Trigger::Timer, once);
        assert_eq!(counts.certificate_refusals.get(), 1);

        let text = twice.clone().map(|complaint| complaint.text).unwrap_or_default();
        assert!(text.starts_with("E2211"), "{text}");
        let thrice = scene.check(Trigger::Timer, twice);
        assert_eq!(counts.certificate_refusals.get(), 1, "reported once, not every 30 s");
        scene.check(Trigger::Reload, thrice);
        assert_eq!(counts.certificate_refusals.get(), 2, "every signal gets an answer");
        assert_eq!(scene.expires(), Some(end), "the old certificate stays in use");
    }

    /// Story: a certificate was renewed for the wrong host, and another one expired. The node had checked
    /// both only when it started.
    #[tokio::test]
    async fn a_certificate_that_kafka_clients_refuse_is_found_while_the_node_runs() {
        let mut scene = scene().0;
        let folder = tempfile::tempdir().unwrap();
        let end = TimestampMs(SystemClock::default().wall().get() / 1000 * 1000 + 3_600_000);
        let authority = HostAuthority::create().unwrap().expiring(end);
        let host = |number: u8| format!("kafka-{number}.example.com").parse::<Host>().unwrap();
        let issue = |number| write(folder.path(), &authority.issue_server(&[host(number)]).unwrap());
        issue(0);

        let path = |name: &str| folder.path().join(name);
        let files = HostFiles { cert: path("n.pem"), key: path("n.key"), client_ca: None };
        let credentials = files.load(&OsStorage).unwrap();
        scene.renewal.renewed = vec![RenewableCertificate::Host { files, credentials, hosts: vec![host(0)] }];
        assert_eq!(scene.renewal.warn(&[], SystemClock::default().wall()), []);

        issue(1);
        assert_eq!(scene.check(Trigger::Timer, None), None);
        let found = scene.renewal.warn(&[], SystemClock::default().wall());
        assert!(
            matches!(&found[..], [CertificateWarning::Host { host: named, .. }] if *named == host(0)),
            "{found:?}"
        );
        let found = scene.renewal.warn(&found, end);
        assert!(
            matches!(&found[..], [CertificateWarning::Expired { .. }, CertificateWarning::Host { .. }]),
            "{found:?}"
        );
    }
}
