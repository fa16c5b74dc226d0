//! How a client secures its connections to a cluster: the meaning of its properties.
//!
//! The keys are those of Java's client and of librdkafka. A setting that this client cannot follow is an
//! error, or stays in the properties. No message has a password or a private key.
//!
//! Not here: the syntax of the file, see `properties`, and the messages of a login, see `login`.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::login::{BEARER, Login, Mechanism, Password};
use super::oauth::OauthClient;
use super::properties::{Properties, jaas_option, pem_lines};

/// The default is plaintext without a login.
#[derive(Default)]
pub struct Security {
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) login: Option<Arc<Login>>,
}

impl Security {
    /// Takes its keys out of `properties`, and reads the files that they name. The error says what is wrong, and what to do.
    pub fn of(properties: &mut Properties) -> Result<Self, String> {
        Self::take(properties).map_err(|problem| crate::printable(&problem))
    }

    fn take(properties: &mut Properties) -> Result<Self, String> {
        let protocol = properties.take("security.protocol").unwrap_or_else(|| "PLAINTEXT".to_owned());
        let (has_tls, has_login) = match protocol.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                return Err(format!(
                    "`security.protocol` is `{protocol}`: write PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"
                ));
            }
        };
        Ok(Self {
            tls: has_tls.then(|| tls(properties)).transpose()?,
            login: has_login.then(|| login(properties).map(Arc::new)).transpose()?,
        })
    }
}

fn login(properties: &mut Properties) -> Result<Login, String> {
    let name = properties.take("sasl.mechanism").or(properties.take("sasl.mechanisms"));
    let name = name.unwrap_or_else(|| "GSSAPI, the default".to_owned());
    let jaas = properties.take("sasl.jaas.config").unwrap_or_default();
    if name.eq_ignore_ascii_case(BEARER) {
        let authorities = Pem::of(properties, ["https.ca.location", "https.ca.pem"])?;
        let authorities = authorities.map(|pem| pem.certificates()).transpose()?;
        return Ok(Login::Token(Box::new(OauthClient::of(properties, &jaas, authorities)?)));
    }

    let Some(mechanism) = Mechanism::ALL.into_iter().find(|one| one.name().eq_ignore_ascii_case(&name))
    else {
        return Err(format!(
            "`sasl.mechanism` is {name}: use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER"
        ));
    };

    let mut credential = |name: &str| {
        let value = properties.take(&format!("sasl.{name}")).or_else(|| jaas_option(&jaas, name));
        value.ok_or_else(|| {
            format!("the login has no {name}: add `sasl.{name}`, or `sasl.jaas.config` with it")
        })
    };

    let user = credential("username")?;
    let password = credential("password")?;
    Ok(Login::Password(Arc::new(Password { mechanism, user, password })))
}

fn tls(properties: &mut Properties) -> Result<Arc<ClientConfig>, String> {
    let verification = properties.take("enable.ssl.certificate.verification");
    if verification.is_some_and(|value| value.eq_ignore_ascii_case("false")) {
        return Err("`enable.ssl.certificate.verification` is false, but tidelog always verifies: remove \
                    the key, and name the authority in `ssl.ca.location`"
            .to_owned());
    }

    let provider = tidelog_tls::provider();
    let chains =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots(properties)?), Arc::clone(&provider));
    let chains =
        chains.build().map_err(|error| format!("{error}: name the authority in `ssl.ca.location`"))?;
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;

    // Java switches the check of the host off with an empty value, librdkafka with `none`.
    let identification = properties.remove("ssl.endpoint.identification.algorithm");
    let builder = if identification.is_some_and(|name| name.is_empty() || name.eq_ignore_ascii_case("none")) {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyHost(chains)))
    } else {
        builder.with_webpki_verifier(chains)
    };
    let store = Pem::of_store(properties, "keystore")?;
    let chain_keys = ["ssl.certificate.location", "ssl.certificate.pem", "ssl.keystore.certificate.chain"];
    let chain = Pem::of(properties, chain_keys)?;
    let key = Pem::of(properties, ["ssl.key.location", "ssl.key.pem", "ssl.keystore.key"])?;
    let config = match (chain.as_ref().or(store.as_ref()), key.as_ref().or(store.as_ref())) {
        (None, None) => builder.with_no_client_auth(),
        (Some(chain), Some(key)) => {
            let config = builder.with_client_auth_cert(chain.certificates()?, key.private_key()?);
            config.map_err(|error| format!("`{}` is not usable with `{}`: {error}", key.key, chain.key))?
        }
        (Some(one), None) | (None, Some(one)) => {
            return Err(format!("`{}` is alone: name both the client's certificate and its key", one.key));
        }
    };
    Ok(Arc::new(config))
}

/// The authorities that the file names, or else those of the operating system.
fn roots(properties: &mut Properties) -> Result<RootCertStore, String> {
    let store = Pem::of_store(properties, "truststore")?;
    let named = Pem::of(properties, ["ssl.ca.location", "ssl.ca.pem", "ssl.truststore.certificates"])?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match named.or(store) {
        Some(pem) => pem.certificates()?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    Ok(roots)
}

/// A PEM text, and the key of the properties that led to it.
struct Pem {
    key: String,
    text: String,
}

impl Pem {
    /// The first key names a file. The values of the others are the text itself.
    fn of<const N: usize>(properties: &mut Properties, keys: [&str; N]) -> Result<Option<Self>, String> {
        let Some((&location, inline)) = keys.split_first() else { return Ok(None) };
        // With `probe`, librdkafka looks for the authorities of the operating system.
        if let Some(path) = properties.take(location).filter(|path| path != "probe") {
            return Self::read(location.to_owned(), &properties.folder.join(path)).map(Some);
        }
        Ok(inline.iter().find_map(|&key| {
            properties.take(key).map(|value| Self { key: key.to_owned(), text: pem_lines(&value) })
        }))
    }

    /// The file of Java's `keystore` or `truststore`.
    fn of_store(properties: &mut Properties, store: &str) -> Result<Option<Self>, String> {
        let key = format!("ssl.{store}.location");
        let kind = properties.take(&format!("ssl.{store}.type"));
        let Some(path) = properties.take(&key) else { return Ok(None) };
        if !kind.is_some_and(|kind| kind.eq_ignore_ascii_case("PEM")) {
            return Err(format!(
                "`{key}` names a store of JKS or PKCS #12, expected PEM: convert it as `tidelog explain E3453` \
                 shows, and set `ssl.{store}.type=PEM`"
            ));
        }
        Self::read(key, &properties.folder.join(path)).map(Some)
    }

    /// The error omits the path, which may be a private key in the wrong place.
    #[expect(clippy::disallowed_methods, reason = "the simulator replaces the whole client")]
    fn read(key: String, path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).map_err(|error| {
            format!(
                "`{key}` names no file that can be read ({error}): write the path of a PEM file, not its text"
            )
        })?;
        Ok(Self { key, text })
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.text.as_bytes()).collect();
        let all = all.ok().filter(|all| !all.is_empty());
        all.ok_or_else(|| {
            format!("`{}` has no valid `BEGIN CERTIFICATE`: name certificates in PEM", self.key)
        })
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>, String> {
        let key = PrivateKeyDer::from_pem_slice(self.text.as_bytes()).ok();
        key.ok_or_else(|| {
            format!("`{}` has no unencrypted private key in PEM: write one with `openssl pkey`", self.key)
        })
    }
}

/// Accepts each certificate of a trusted authority, whatever its host is.
#[derive(Debug)]
struct AnyHost(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // The library checks the name last, so this error proves that the chain is valid.
        match self.0.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
