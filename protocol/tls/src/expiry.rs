//! Reads the expiry date of a certificate, for information only. The TLS
//! library checks the validity at every handshake.

use rustls::pki_types::CertificateDer;
use tidelog_wire::ids::TimestampMs;
use x509_parser::parse_x509_certificate;

use crate::authority::EXPIRES_MAX_SECONDS;

/// When `cert` expires. `None` if it never does, or if the date cannot be parsed.
pub(crate) fn of(cert: &CertificateDer<'_>) -> Option<TimestampMs> {
    let seconds = parse_x509_certificate(cert).ok()?.1.validity().not_after.timestamp();
    (u64::try_from(seconds).ok()? <= EXPIRES_MAX_SECONDS).then(|| TimestampMs(seconds * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_date_before_4096_is_returned_and_malformed_bytes_cause_no_panic() {
        let authority = crate::Authority::create(tidelog_wire::ids::ClusterId(7)).unwrap();
        let unlimited = authority.issue_client("c").unwrap();
        let file = crate::PemFile { path: std::path::Path::new("c.pem"), text: &unlimited.cert };
        assert_eq!(of(&crate::credentials::certificate(&file).unwrap()), None);

        let end = TimestampMs(1_900_000_000_000);
        let pair = authority.expiring(end).issue_client("c").unwrap();
        let file = crate::PemFile { path: std::path::Path::new("c.pem"), text: &pair.cert };
        let cert = crate::credentials::certificate(&file).unwrap();
        assert_eq!(of(&cert), Some(end));
        for length in 0..cert.len() {
            assert_eq!(of(&CertificateDer::from(&cert[..length])), None, "cut after {length}");
        }

        let mut bytes = cert.to_vec();
        for at in 0..bytes.len() {
            bytes[at] ^= 0xff;
            let _whatever = of(&CertificateDer::from(&bytes[..]));
            bytes[at] ^= 0xff;
        }
    }
}
