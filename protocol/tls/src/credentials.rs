//! Credentials of a process: the trusted authorities, its own certificate, and its private key.
//!
//! [`Credentials::renew`] replaces all three while the process runs. All clones share them, so one call is
//! enough. It accepts only files with which the process trusts itself, and which keep one of its authorities. So a
//! step of a replacement that comes too early changes nothing.

pub(crate) mod authorities;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tidelog_wire::certificates::{CertificatePurpose, OwnCertificate, PeerCertificate};
use tidelog_wire::ids::{CertificateId, ClusterId, TimestampMs};
use tokio::sync::watch;
use webpki::EndEntityCert;
use x509_parser::asn1_rs::Tag;
use x509_parser::parse_x509_certificate;

use crate::authority::cluster_of_authorities;
use crate::resolver::CertResolver;
use crate::verify::Trust;
use crate::{Holder, Result, TlsError, configs, expiry, names, peer};
use authorities::{Authorities, id_of};

/// Content of a PEM file, with its path for error messages.
#[derive(Clone, Copy, Debug)]
pub struct PemFile<'a> {
    /// Path of the file.
    pub path: &'a Path,
    /// Content of the file.
    pub text: &'a str,
}

/// Certificate and key of a process, and the authorities that it trusts.
#[derive(Clone)]
pub struct Credentials {
    pub(crate) trust: watch::Sender<Arc<Trust>>,
    pub(crate) resolver: Arc<CertResolver>,
    ca_path: PathBuf,
    pub(crate) cert_path: PathBuf,
    pub(crate) key_path: PathBuf,
    cluster: ClusterId,
    holder: Holder,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = out.debug_struct("Credentials");
        fields.field("cluster", &self.cluster).field("holder", &self.holder).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Parses and checks the contents of the three files.
    ///
    /// # Errors
    /// [`TlsError`] with the path of the invalid file, or of the two files that do not match.
    pub fn parse(ca: &PemFile<'_>, cert: &PemFile<'_>, key: &PemFile<'_>) -> Result<Self> {
        let authorities = Authorities::parse(ca)?;
        let cluster = cluster_of_authorities(ca)?;
        let cert_der = certificate(cert)?;
        let (holder, found) = match names_of(&cert_der) {
            Some((holder @ (Holder::Node(_) | Holder::Client(_)), found)) => (holder, found),
            Some((Holder::Authority, _)) | None => {
                return Err(TlsError::ForeignName {
                    path: cert.path.to_path_buf(),
                    expected: "node or client",
                    pattern: "node-<id>.<cluster id>.tidelog",
                });
            }
        };

        if found != cluster {
            let cert = cert.path.to_path_buf();
            let ca = ca.path.to_path_buf();
            return Err(TlsError::ClusterMismatch { cert, ca, expected: cluster, found });
        }

        let key_der = PrivateKeyDer::from_pem_slice(key.text.as_bytes())
            .map_err(|error| TlsError::Key { path: key.path.to_path_buf(), found: error.to_string() })?;
        let cert_path = cert.path.to_path_buf();
        let key_path = key.path.to_path_buf();
        let resolver = CertResolver::new(configs::pair(cert_der, key_der, &cert_path, &key_path)?);
        let trust = Trust::new(authorities, cluster, holder.clone())
            .map_err(|found| TlsError::Certificate { path: ca.path.to_path_buf(), found })?;
        let trust = watch::Sender::new(Arc::new(trust));
        let ca_path = ca.path.to_path_buf();
        Ok(Self { trust, resolver, ca_path, cert_path, key_path, cluster, holder })
    }

    /// Uses the certificate and the authorities of `newer` on all new connections, for this value and all its
    /// clones. Existing connections continue, unless their owner waits for [`Credentials::distrusted`]. Returns
    /// `false` if both are already in use.
    ///
    /// # Errors
    /// As [`Credentials::replace`], and if no authority stays: that would cut a node off from all others.
    pub fn renew(&self, newer: &Self, now: TimestampMs) -> Result<bool> {
        let trust = newer.trusted();
        let old = self.trusted();
        let keeps_authority = old.authorities.ids().into_iter().any(|id| trust.authorities.contains(id));
        if newer.cluster == self.cluster && !keeps_authority {
            let reason = "it comes with another authority, and without any that this process trusts now";
            return Err(TlsError::Renewal { path: newer.cert_path.clone(), reason: reason.to_owned() });
        }
        self.replace(newer, now)
    }

    /// As [`Credentials::renew`], but all authorities may change at once. A client needs that: it reads its files
    /// only before a new connection, so it may never see the state that has both authorities.
    ///
    /// # Errors
    /// [`TlsError::Renewal`] if the certificate has another holder, none of the new authorities has issued it, or
    /// it is not valid at `now`. The old certificate and authorities stay in use.
    pub fn replace(&self, newer: &Self, now: TimestampMs) -> Result<bool> {
        let refused = |reason: String| TlsError::Renewal { path: newer.cert_path.clone(), reason };
        if newer.holder != self.holder || newer.cluster != self.cluster {
            return Err(refused(format!(
                "it belongs to {} of cluster {}, but this process is {} of cluster {}",
                newer.holder, newer.cluster, self.holder, self.cluster
            )));
        }

        let pair = newer.resolver.current();
        let trust = newer.trusted();
        let old = self.trusted();
        if pair.cert == self.resolver.current().cert && trust.authorities == old.authorities {
            return Ok(false);
        }

        let since_1970 = Duration::from_millis(u64::try_from(now.get()).unwrap_or(0));
        let verified = trust.verify_client(&pair.cert, &[], UnixTime::since_unix_epoch(since_1970));
        verified.map_err(|error| refused(error.to_string()))?;
        // The certificate first: the connections of a dropped authority end, and are dialled again at once.
        self.resolver.replace(pair);
        self.trust.send_replace(trust);
        Ok(true)
    }

    fn trusted(&self) -> Arc<Trust> {
        Arc::clone(&self.trust.borrow())
    }

    /// The paths of the authorities, the certificate and the key, as [`Credentials::parse`] got them.
    #[must_use]
    pub fn paths(&self) -> [&Path; 3] {
        [&self.ca_path, &self.cert_path, &self.key_path]
    }

    /// The current certificate, and the authorities that are trusted now.
    #[must_use]
    pub fn own(&self) -> OwnCertificate {
        let pair = self.resolver.current();
        OwnCertificate {
            purpose: CertificatePurpose::Node,
            id: id_of(&pair.cert).unwrap_or_default(),
            chain: vec![pair.cert.to_vec()],
            trusted: self.trusted().authorities.ids(),
        }
    }

    /// The certificate at the other end of a connection that was made with these credentials.
    ///
    /// # Errors
    /// [`TlsError::NoCertificate`], also if its authority was dropped since the handshake.
    pub fn peer(&self, connection: &quinn::Connection) -> Result<PeerCertificate> {
        let holder = peer::peer_holder(connection, self.cluster)?;
        let cert = peer::certificate(connection)?;
        let id = id_of(&cert).ok_or(TlsError::NoCertificate)?;
        let authority = self.trusted().authorities.issuer_of(&[cert]).ok_or(TlsError::NoCertificate)?;
        Ok(PeerCertificate { purpose: CertificatePurpose::Node, holder: holder.to_string(), id, authority })
    }

    /// Completes once the authority of `peer` is no longer trusted. Its connection must then end.
    pub async fn distrusted(&self, peer: &PeerCertificate) -> TlsError {
        // The sender is in `self`, so waiting cannot fail.
        drop(self.trust.subscribe().wait_for(|trust| !trust.authorities.contains(peer.authority)).await);
        TlsError::distrusted(peer)
    }

    /// When the current certificate expires. `None` if it never does.
    #[must_use]
    pub fn expires(&self) -> Option<TimestampMs> {
        expiry::of(&self.resolver.current().cert)
    }

    /// The cluster that issued the certificate.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Holder of the certificate.
    #[must_use]
    pub const fn holder(&self) -> &Holder {
        &self.holder
    }
}

/// What a certificate says about itself. Nothing of it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFacts {
    /// Its id.
    pub id: CertificateId,
    /// Its holder and cluster, if the authority of a cluster has issued it or is this certificate.
    pub member: Option<(Holder, ClusterId)>,
    /// Its common name, if it has exactly one.
    pub common_name: Option<String>,
}

impl CertificateFacts {
    /// Reads the first certificate in a file.
    ///
    /// # Errors
    /// [`TlsError::Certificate`].
    pub fn read(file: &PemFile<'_>) -> Result<Self> {
        let der = certificate(file)?;
        let invalid =
            || TlsError::Certificate { path: file.path.to_path_buf(), found: "invalid DER".to_owned() };
        Ok(Self {
            id: id_of(&der).ok_or_else(invalid)?,
            member: names_of(&der),
            common_name: common_name(&der),
        })
    }
}

/// Parses the first certificate in a file.
pub(crate) fn certificate(file: &PemFile<'_>) -> Result<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(file.text.as_bytes())
        .map_err(|error| TlsError::Certificate { path: file.path.to_path_buf(), found: error.to_string() })
}

/// Reads holder and cluster id from a certificate, without verifying it.
pub(crate) fn names_of(cert: &CertificateDer<'_>) -> Option<(Holder, ClusterId)> {
    let cert = EndEntityCert::try_from(cert).ok()?;
    cert.valid_dns_names().find_map(names::parse)
}

/// The common name of a certificate's holder, if there is exactly one.
pub(crate) fn common_name(cert: &CertificateDer<'_>) -> Option<String> {
    let (_, cert) = parse_x509_certificate(cert).ok()?;
    let mut names = cert.subject().iter_common_name();
    let first = names.next()?;
    let is_only = names.next().is_none();
    let is_text = matches!(first.attr_value().tag(), Tag::Utf8String | Tag::PrintableString);
    let name = first.as_str().ok()?;
    (is_text && is_only && !name.is_empty()).then(|| name.to_owned())
}
