//! Tokens that make each form work once, and only for the login that has loaded it.
//!
//! A token is a serial number and its HMAC. Only used numbers are stored. So pages may be rendered without limit,
//! and no caller can make the forms of another login invalid.
//!
//! If too many numbers are stored, the lowest one is forgotten, and all below it count as used. So a replay never
//! succeeds, and only the oldest forms expire.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use tidelog_tls::scram::ScramHash;

/// The forms of one login, or of all callers without one.
pub(super) struct Forms {
    key: [u8; 16],
    issued: AtomicU64,
    used_max: usize,
    used: Mutex<UsedNumbers>,
}

#[derive(Default)]
struct UsedNumbers {
    /// All numbers below this one count as used.
    below: u64,
    numbers: BTreeSet<u64>,
}

impl Forms {
    /// `key` must be random. `used_max` later forms may be sent before an open one expires.
    pub(super) fn new(key: u128, used_max: usize) -> Self {
        Self { key: key.to_le_bytes(), issued: AtomicU64::new(0), used_max, used: Mutex::default() }
    }

    pub(super) fn issue(&self) -> String {
        self.token(self.issued.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether [`Forms::issue`] has returned this token, and it was not used before.
    pub(super) fn redeem(&self, token: &str) -> bool {
        let Some(number) = token.split_once('.').and_then(|(number, _)| number.parse().ok()) else {
            return false;
        };
        // The time of a comparison of hashes says nothing about the right token.
        let hash = |token: &str| ScramHash::Sha256.hmac(&self.key, token.as_bytes());
        if hash(token) != hash(&self.token(number)) {
            return false;
        }

        let mut used = self.used.lock();
        if number < used.below || !used.numbers.insert(number) {
            return false;
        }
        if used.numbers.len() > self.used_max
            && let Some(lowest) = used.numbers.pop_first()
        {
            used.below = lowest + 1;
        }
        true
    }

    fn token(&self, number: u64) -> String {
        let signature = ScramHash::Sha256.hmac(&self.key, &number.to_le_bytes());
        format!("{number}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_works_once_however_many_were_issued_or_used() {
        let forms = Forms::new(1, 4);
        let tokens: Vec<String> = (0..1_000).map(|_| forms.issue()).collect();
        for token in &tokens[..10] {
            assert!(forms.redeem(token));
        }

        for token in &tokens[..10] {
            assert!(!forms.redeem(token), "also if it is no longer stored");
        }
        assert_eq!(forms.used.lock().numbers.len(), 4);
        assert!(forms.redeem(&tokens[999]) && forms.redeem(&tokens[10]));
    }

    #[test]
    fn a_changed_or_foreign_token_is_refused_and_uses_nothing_up() {
        let forms = Forms::new(1, 4);
        let others = Forms::new(2, 4);
        let token = forms.issue();
        let signature = token.split_once('.').unwrap().1;
        for forged in ["", "0", "0.", &format!("1.{signature}"), &format!("00.{signature}"), &others.issue()]
        {
            assert!(!forms.redeem(forged), "{forged}");
        }
        assert!(forms.redeem(&token));
    }
}
