//! The keys that a cluster stores instead of a password, as defined by SCRAM (RFC 5802, RFC 7677).
//!
//! ```text
//! salted password = PBKDF2(password, salt, iterations)
//! client key      = HMAC(salted password, "Client Key")     known only to the client
//! stored key      = hash(client key)                        checks the client
//! server key      = HMAC(salted password, "Server Key")     checks the node
//! ```
//! A thief of the stored keys can only guess passwords, and each guess costs all iterations.
//!
//! The salt follows from a cluster id and the user ([`salt`]) instead of a random number. Every node tells
//! it to anyone who begins a login, so it is no secret in any case. But a node that can compute it for
//! names without a user gives the same answer for them, and does not reveal which users exist.
//!
//! Nobody can change the salt without the password. So a restored cluster uses the id in the salts of its
//! users for all names ([`salt_cluster`]), and its own id only while it has no users.
//!
//! Kafka's tools choose the salt themselves. A login shows that such a user exists, as it does in Kafka.
//!
//! The bytes of the password are its UTF-8 text. The standard asks for a normalization first, which
//! Kafka's clients leave out, too.
//!
//! Not here: the exchange of messages with a client.

use std::fmt;
use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;
use tidelog_messages::access::{PasswordKeys, UserKeys};
use tidelog_wire::ids::ClusterId;

/// Bytes of a salt that depend on the user.
const USER_BYTES: usize = 16;
/// Iterations for new passwords. A login takes a few milliseconds, also in clients that are written in
/// a slow language. A change would reveal the users who keep their passwords.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(8192).unwrap();

/// The hash function of SCRAM-SHA-256 or SCRAM-SHA-512.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScramHash {
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
}

impl ScramHash {
    /// All hash functions. A password in plain text is compared with the first keys that the user has.
    pub const PREFERRED: [Self; 2] = [Self::Sha512, Self::Sha256];

    /// The hash of `bytes`.
    #[must_use]
    pub fn digest(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    /// The HMAC of `message`.
    #[must_use]
    pub fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), message).as_ref().to_vec()
    }

    /// The key with which a client proves that it knows a password. As slow as [`ScramKeys::derive`].
    #[must_use]
    pub fn client_key(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        self.hmac(&self.salted_password(password, salt, iterations), b"Client Key")
    }

    fn salted_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let (algorithm, bytes) = match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = vec![0; bytes];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }
}

/// What a cluster stores of a password, for one hash function.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramKeys {
    /// The hash function.
    pub hash: ScramHash,
    /// Random bytes. So equal passwords have different keys.
    pub salt: Vec<u8>,
    /// Rounds of hashing.
    pub iterations: NonZeroU32,
    /// The hash of the client key.
    pub stored_key: Vec<u8>,
    /// Signs the node's last message of a login.
    pub server_key: Vec<u8>,
}

impl fmt::Debug for ScramKeys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ScramKeys").field("hash", &self.hash).finish_non_exhaustive()
    }
}

impl ScramKeys {
    /// Computes the keys of a password. This takes milliseconds: call it on a thread that may block.
    #[must_use]
    pub fn derive(hash: ScramHash, password: &str, salt: &[u8], iterations: NonZeroU32) -> Self {
        Self::of_salted(hash, &hash.salted_password(password, salt, iterations), salt, iterations)
    }

    /// Computes the keys of a password that the client has hashed with this salt and these iterations.
    #[must_use]
    pub fn of_salted(hash: ScramHash, salted: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let client_key = hash.hmac(salted, b"Client Key");
        Self {
            hash,
            salt: salt.to_vec(),
            iterations,
            stored_key: hash.digest(&client_key),
            server_key: hash.hmac(salted, b"Server Key"),
        }
    }

    /// The keys that the catalogue has of a user. `None` if the user has none for this hash function.
    #[must_use]
    pub fn of_user(keys: &UserKeys, hash: ScramHash) -> Option<Self> {
        let keys = match hash {
            ScramHash::Sha256 => &keys.sha256,
            ScramHash::Sha512 => &keys.sha512,
        };
        let PasswordKeys { salt, iterations, stored_key, server_key } = keys.clone()?;
        Some(Self { hash, salt, iterations: NonZeroU32::new(iterations)?, stored_key, server_key })
    }

    /// Keys for a name without a user. A login looks as with a wrong password, and no password matches.
    #[must_use]
    pub fn of_nobody(cluster: ClusterId, user: &str, hash: ScramHash) -> Self {
        // The hash of an empty key, and a client key is never empty.
        let unmatched = hash.digest(&[]);
        Self {
            hash,
            salt: salt(cluster, user),
            iterations: ITERATIONS,
            stored_key: unmatched.clone(),
            server_key: unmatched,
        }
    }

    /// Whether these are the keys of `password`. Takes the same time for every wrong password. This is
    /// as slow as [`ScramKeys::derive`].
    #[must_use]
    pub fn matches_password(&self, password: &str) -> bool {
        self.is_client_key(&self.hash.client_key(password, &self.salt, self.iterations))
    }

    /// Whether a client that has this client key knows the password.
    #[must_use]
    pub fn is_client_key(&self, client_key: &[u8]) -> bool {
        self.hash.digest(client_key).ct_eq(&self.stored_key).into()
    }
}

impl From<ScramKeys> for PasswordKeys {
    fn from(keys: ScramKeys) -> Self {
        let ScramKeys { salt, iterations, stored_key, server_key, hash: _ } = keys;
        Self { salt, iterations: iterations.get(), stored_key, server_key }
    }
}

/// The salt of a user's password. It differs between users and between clusters, so equal passwords have
/// different keys.
#[must_use]
pub fn salt(cluster: ClusterId, user: &str) -> Vec<u8> {
    let mut of_user = ScramHash::Sha256.digest(user.as_bytes());
    of_user.truncate(USER_BYTES);
    [cluster.0.to_be_bytes().as_slice(), &of_user].concat()
}

/// Computes the keys of a user's new password.
#[must_use]
pub fn user_keys(cluster: ClusterId, user: &str, password: &str) -> UserKeys {
    let salt = salt(cluster, user);
    let keys = |hash| Some(ScramKeys::derive(hash, password, &salt, ITERATIONS).into());
    UserKeys { sha256: keys(ScramHash::Sha256), sha512: keys(ScramHash::Sha512) }
}

/// The cluster for which [`user_keys`] computed any of these keys. `None` if another program chose their salts.
#[must_use]
pub fn salt_cluster(keys: &UserKeys, user: &str) -> Option<ClusterId> {
    keys.iter().find_map(|keys| {
        let (cluster, rest) = keys.salt.split_first_chunk()?;
        let cluster = ClusterId(u128::from_be_bytes(*cluster));
        (rest.len() == USER_BYTES && keys.salt == salt(cluster, user)).then_some(cluster)
    })
}

/// Whether salt and iterations are those that a login shows for a name without a user.
#[must_use]
pub fn has_usual_salt(keys: &UserKeys, cluster: ClusterId, user: &str) -> bool {
    let salt = salt(cluster, user);
    keys.iter().all(|keys| keys.salt == salt && keys.iterations == ITERATIONS.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];
    /// Salt and iterations of the example in RFC 7677.
    const SALT: &str = "5b6d99689d12358eeca04b141236fa81";
    const ROUNDS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: Vec<char> = hex.chars().collect();
        let byte = |pair: &[char]| u8::from_str_radix(&String::from_iter(pair), 16).unwrap();
        digits.chunks(2).map(byte).collect()
    }

    /// The example of RFC 7677: the client's proof passes, and the node's signature is the expected one.
    #[test]
    fn a_login_with_sha_256_has_the_messages_of_the_standard() {
        let keys = ScramKeys::derive(ScramHash::Sha256, "pencil", &bytes(SALT), ROUNDS);
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let messages = format!(
            "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}"
        );
        let proof = bytes("747cdb65aa56224e2352137e52d7bdcad6a0f738df30782caa69a2cfb0277554");
        let signature = keys.hash.hmac(&keys.stored_key, messages.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(one, other)| one ^ other).collect();

        assert!(keys.is_client_key(&client_key));
        let expected = bytes("eabae24d1062db75a9451ff0b6ea7e98c8546549ff741e672d3251b2397de46e");
        assert_eq!(keys.hash.hmac(&keys.server_key, messages.as_bytes()), expected);
    }

    /// No standard has an example for SHA-512. These keys come from Python's `hashlib`.
    #[test]
    fn keys_with_sha_512_are_those_of_another_implementation() {
        let keys = ScramKeys::derive(ScramHash::Sha512, "pencil", &bytes(SALT), ROUNDS);
        let stored_key = "e8002e6f7d3ae446119b216933644dc2a2be7869eb918b8459b5e7d7d2ec1260\
             6aceef106825cd735170a675fd3611f684affad1dce3f43a0ee43bd590e1dbbe";
        let server_key = "8d91db6230b5687874fe129bc7206e1858c3ae08e02934f57ac03b6b05a229c4\
             59d28ff46f5c9611e6c179256490215ec1ff759cb0df285db89af0f99e613aac";
        assert_eq!((keys.stored_key, keys.server_key), (bytes(stored_key), bytes(server_key)));
    }

    #[test]
    fn only_the_password_itself_matches() {
        let cluster = ClusterId(7);
        let user = "alice";
        let stored = user_keys(cluster, user, "open sesame");
        assert!(stored.is_valid() && has_usual_salt(&stored, cluster, user));
        assert_eq!((salt_cluster(&stored, user), salt_cluster(&stored, "bob")), (Some(cluster), None));
        assert!(!has_usual_salt(&stored, cluster, "bob") && !has_usual_salt(&stored, ClusterId(8), user));

        for keys in HASHES.map(|hash| ScramKeys::of_user(&stored, hash).unwrap()) {
            assert!(keys.matches_password("open sesame"));
            for wrong in ["", "open sesame ", "Open sesame"] {
                assert!(!keys.matches_password(wrong), "{wrong}");
            }
            assert_eq!(format!("{keys:?}"), format!("ScramKeys {{ hash: {:?}, .. }}", keys.hash));
        }
    }
}
