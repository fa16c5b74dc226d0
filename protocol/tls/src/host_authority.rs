//! Issues host certificates: certificates that name hosts instead of nodes.
//!
//! Clients of other software, such as Kafka clients, compare the name in a server's certificate with
//! the host that they connect to. The authority of a cluster cannot issue such a certificate, because
//! its own certificate limits it to the names of nodes. That is intended: a key that can issue
//! certificates for any host must not make anyone a node. So this authority is a separate one, and
//! nodes do not accept its certificates from each other or from native clients.
//!
//! It also issues certificates for users, who then need no password.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use tidelog_messages::access::Principal;
use tidelog_wire::address::Host;
use tidelog_wire::ids::TimestampMs;

use crate::authority::{check_pair, generate, new_key, sign};
use crate::credentials::common_name;
use crate::{PemFile, PemPair, Result, TlsError};

/// Longest common name in a certificate.
const COMMON_NAME_MAX: usize = 64;

/// An authority for certificates of hosts and users.
pub struct HostAuthority {
    cert: String,
    issuer: Issuer<'static, KeyPair>,
    expires: Option<TimestampMs>,
}

impl std::fmt::Debug for HostAuthority {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("HostAuthority").finish_non_exhaustive()
    }
}

impl HostAuthority {
    /// Creates a new authority.
    ///
    /// # Errors
    /// [`TlsError::Generate`] if the operating system provides no random numbers.
    pub fn create() -> Result<Self> {
        let key = new_key()?;
        let params = authority_params(&key);
        let cert = params.self_signed(&key).map_err(generate)?.pem();
        Ok(Self { cert, issuer: Issuer::new(params, key), expires: None })
    }

    /// Loads an authority from the contents of its two files. `cert` may have other authorities, too.
    ///
    /// # Errors
    /// [`TlsError`] with the path of the invalid file.
    pub fn load(cert: &PemFile<'_>, key: &PemFile<'_>) -> Result<Self> {
        let (der, pair) = check_pair(cert, key)?;
        if common_name(&der) != Some(authority_name(&pair)) {
            return Err(TlsError::NotAHostAuthority { path: cert.path.to_path_buf() });
        }

        let issuer = Issuer::new(authority_params(&pair), pair);
        Ok(Self { cert: cert.text.to_owned(), issuer, expires: None })
    }

    /// Makes all certificates issued from now on expire at `end`, as
    /// [`Authority::expiring`](crate::Authority::expiring) does.
    #[must_use]
    pub const fn expiring(mut self, end: TimestampMs) -> Self {
        self.expires = Some(end);
        self
    }

    /// Certificate of the authority. Every client needs it.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert
    }

    /// Private key of the authority. Needed only to issue certificates.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a server certificate that is valid for all `hosts`.
    ///
    /// # Errors
    /// [`TlsError::Generate`].
    pub fn issue_server(&self, hosts: &[Host]) -> Result<PemPair> {
        // A name in a certificate has no dot at its end.
        let names = hosts.iter().map(|host| host.to_string().trim_end_matches('.').to_owned());
        let title = "tidelog server for Kafka clients";
        sign(&self.issuer, names.collect(), title, &[ExtendedKeyUsagePurpose::ServerAuth], self.expires)
    }

    /// Issues the certificate of a user. Its common name is the name of the user.
    ///
    /// # Errors
    /// [`TlsError::UserName`] if a certificate cannot contain the name, [`TlsError::Generate`].
    pub fn issue_user(&self, name: &str) -> Result<PemPair> {
        if !Principal::is_name(name) || name.len() > COMMON_NAME_MAX {
            return Err(TlsError::UserName { name: name.to_owned() });
        }
        sign(&self.issuer, Vec::new(), name, &[ExtendedKeyUsagePurpose::ClientAuth], self.expires)
    }
}

/// The name of the authority contains the id of its key. So a client that trusts several authorities
/// finds the right one.
fn authority_name(key: &KeyPair) -> String {
    let id = CertificateParams::default().key_identifier(key);
    let id: String = id.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("tidelog authority for Kafka clients {id}")
}

/// Depends only on the key, so that the issuer name in certificates still matches after a reload.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, authority_name(key));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
