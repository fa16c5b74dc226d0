//! Creates the certificate authority of a cluster, and issues certificates for nodes and clients.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use tidelog_wire::ids::{ClusterId, NodeId, TimestampMs};

use crate::credentials::authorities::Authorities;
use crate::credentials::{PemFile, certificate, names_of};
use crate::names::{authority_name, domain};
use crate::{Holder, Result, TlsError, client_name, node_name};

/// Last second of the year 4095, the latest possible expiry. A later date means that a certificate
/// never expires.
pub(crate) const EXPIRES_MAX_SECONDS: u64 = 67_090_118_399;

/// A certificate and its private key in PEM format. Store them in two files; only the owner should
/// be able to read the key file.
#[derive(Clone, PartialEq, Eq)]
pub struct PemPair {
    /// The certificate.
    pub cert: String,
    /// The private key.
    pub key: String,
}

impl std::fmt::Debug for PemPair {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("PemPair").field("cert", &self.cert).finish_non_exhaustive()
    }
}

/// The certificate authority of a cluster. It issues the certificates of all nodes and clients.
pub struct Authority {
    cluster: ClusterId,
    cert: String,
    issuer: Issuer<'static, KeyPair>,
    expires: Option<TimestampMs>,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates an authority. The caller chooses a random `cluster` id, or that of a cluster whose authority this
    /// one replaces.
    ///
    /// # Errors
    /// [`TlsError::Generate`] if the operating system provides no random numbers.
    pub fn create(cluster: ClusterId) -> Result<Self> {
        let key = new_key()?;
        let params = authority_params(cluster)?;
        let cert = params.self_signed(&key).map_err(generate)?.pem();
        Ok(Self { cluster, cert, issuer: Issuer::new(params, key), expires: None })
    }

    /// Loads an authority from the contents of its two files. `cert` may have other authorities of the cluster, too.
    ///
    /// # Errors
    /// [`TlsError`] with the path of the invalid file.
    pub fn load(cert: &PemFile<'_>, key: &PemFile<'_>) -> Result<Self> {
        let cluster = cluster_of_authorities(cert)?;
        let (_, pair) = check_pair(cert, key)?;
        let issuer = Issuer::new(authority_params(cluster)?, pair);
        Ok(Self { cluster, cert: cert.text.to_owned(), issuer, expires: None })
    }

    /// Makes all certificates issued from now on expire at `end`, rounded down to seconds, and at
    /// the latest with the year 4095. Without this call they never expire.
    #[must_use]
    pub const fn expiring(mut self, end: TimestampMs) -> Self {
        self.expires = Some(end);
        self
    }

    /// The cluster.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Certificate of the authority. Every node and client needs it.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert
    }

    /// Private key of the authority. Needed only to issue certificates.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues the certificate of a node.
    ///
    /// # Errors
    /// [`TlsError::Generate`] if the operating system provides no random numbers.
    pub fn issue_node(&self, node: NodeId) -> Result<PemPair> {
        let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(node_name(node, self.cluster), &format!("tidelog node {node}"), &usages)
    }

    /// Issues the certificate of a client. Nodes reject it as the certificate of a node.
    ///
    /// # Errors
    /// [`TlsError::ClientName`] if the name is not valid in a certificate, [`TlsError::Generate`].
    pub fn issue_client(&self, name: &str) -> Result<PemPair> {
        let usages = [ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(client_name(name, self.cluster)?, &format!("tidelog client {name}"), &usages)
    }

    fn issue(&self, name: String, title: &str, usages: &[ExtendedKeyUsagePurpose]) -> Result<PemPair> {
        sign(&self.issuer, vec![name], title, usages, self.expires)
    }
}

/// Reads an authority's key, and finds its certificate among those in `cert`.
pub(crate) fn check_pair(
    cert: &PemFile<'_>,
    key: &PemFile<'_>,
) -> Result<(CertificateDer<'static>, KeyPair)> {
    let authorities = Authorities::parse(cert)?;
    let pair = KeyPair::from_pem(key.text)
        .map_err(|error| TlsError::Key { path: key.path.to_path_buf(), found: error.to_string() })?;
    let public = pair.subject_public_key_info();
    let found = authorities.ders().find(|der| der.windows(public.len()).any(|window| window == public));
    let other = || TlsError::NotTheAuthority { ca: cert.path.to_path_buf(), key: key.path.to_path_buf() };
    Ok((found.ok_or_else(other)?.clone(), pair))
}

/// Issues a certificate for `names` with the common name `title`, and a new key.
pub(crate) fn sign(
    issuer: &Issuer<'static, KeyPair>,
    names: Vec<String>,
    title: &str,
    usages: &[ExtendedKeyUsagePurpose],
    expires: Option<TimestampMs>,
) -> Result<PemPair> {
    let key = new_key()?;
    let mut params = CertificateParams::new(names).map_err(generate)?;
    params.distinguished_name.push(DnType::CommonName, title);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages.to_vec();
    params.use_authority_key_identifier_extension = true;
    if let Some(end) = expires {
        let seconds = u64::try_from(end.get() / 1000).unwrap_or(0).min(EXPIRES_MAX_SECONDS);
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    }

    let cert = params.signed_by(&key, issuer).map_err(generate)?;
    Ok(PemPair { cert: cert.pem(), key: key.serialize_pem() })
}

/// Depends only on the cluster id, so that the issuer name in certificates still matches after a
/// reload.
fn authority_params(cluster: ClusterId) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(vec![authority_name(cluster)]).map_err(generate)?;
    params.distinguished_name.push(DnType::CommonName, format!("tidelog cluster {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(domain(cluster))],
        excluded_subtrees: Vec::new(),
    });
    Ok(params)
}

/// The cluster to which all authorities in a file belong.
pub(crate) fn cluster_of_authorities(file: &PemFile<'_>) -> Result<ClusterId> {
    let expected = cluster_of_authority(file, &certificate(file)?)?;
    for authority in Authorities::parse(file)?.ders() {
        let found = cluster_of_authority(file, authority)?;
        if found != expected {
            return Err(TlsError::MixedAuthorities { path: file.path.to_path_buf(), expected, found });
        }
    }
    Ok(expected)
}

/// Reads the cluster id from the authority's certificate.
fn cluster_of_authority(file: &PemFile<'_>, cert: &CertificateDer<'_>) -> Result<ClusterId> {
    match names_of(cert) {
        Some((Holder::Authority, cluster)) => Ok(cluster),
        Some((Holder::Node(_) | Holder::Client(_), _)) | None => Err(TlsError::ForeignName {
            path: file.path.to_path_buf(),
            expected: "authority",
            pattern: "ca.<cluster id>.tidelog",
        }),
    }
}

/// Makes a key on the curve P-256. The default curve of rcgen depends on its release.
pub(crate) fn new_key() -> Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(generate)
}

#[expect(clippy::needless_pass_by_value, reason = "used as the argument of map_err")]
pub(crate) fn generate(error: rcgen::Error) -> TlsError {
    TlsError::Generate { reason: error.to_string() }
}
