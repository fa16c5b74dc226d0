//! `DescribeUserScramCredentials` and `AlterUserScramCredentials`: the passwords of users, for each mechanism.
//!
//! The client chooses salt and iterations, and sends the hashed password. That is enough to log in, so this node
//! derives the keys from it at once. Only the keys reach other nodes and disks.
//!
//! All changes of one user are one entry in the meta group. If one of them is refused, none is made.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use tidelog_broker::Broker;
use tidelog_messages::access::{KeysChange, KeysChanges, Operation, Principal, SALT_BYTES};
use tidelog_messages::kafka::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult, ErrorCode, ScramCredentialInfo, ScramCredentialUpsertion,
};
use tidelog_messages::protocol::AccessRequest;
use tidelog_tls::scram::{ScramHash, ScramKeys};

use super::changes::Changes;
use crate::errors::{self, Refusal};

/// Kafka's limits.
const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;
/// Kafka's numbers of the mechanisms.
const SHA_256: i8 = 1;
const SHA_512: i8 = 2;

/// The mechanisms of each user, with their iterations.
type Users = BTreeMap<String, Vec<(ScramHash, u32)>>;
/// A mechanism, and its new password. `None` removes the password.
type CredentialChange = (i8, Option<ScramCredentialUpsertion>);

async fn users(broker: &Broker) -> Result<Users, Refusal> {
    broker.access().mechanisms().await.map_err(|error| errors::of_cluster(&error))
}

pub(super) async fn describe(
    broker: &Broker,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = match users(broker).await {
        Ok(users) => users,
        Err(refused) => return errors::refusal!(DescribeUserScramCredentialsResponse, refused),
    };
    let mut asked: BTreeMap<String, usize> = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        *asked.entry(user.name).or_default() += 1;
    }

    if asked.is_empty() {
        asked.extend(users.keys().map(|name| (name.clone(), 1)));
    }

    let results = asked.into_iter().map(|(user, count)| {
        let found = match users.get(&user) {
            _ if count > 1 => {
                Err((ErrorCode::DUPLICATE_RESOURCE, "the request names this user more than once"))
            }
            None => Err((ErrorCode::RESOURCE_NOT_FOUND, "there is no such user")),
            Some(mechanisms) => Ok(mechanisms),
        };

        let credential_infos =
            found.into_iter().flatten().map(|(hash, iterations)| info(*hash, *iterations)).collect();
        let (error_code, error_message) =
            errors::fields(found.map(drop).map_err(|(code, text)| (code, text.to_owned())));
        DescribeUserScramCredentialsResult { user, error_code, error_message, credential_infos }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

fn info(hash: ScramHash, iterations: u32) -> ScramCredentialInfo {
    let mechanism = match hash {
        ScramHash::Sha256 => SHA_256,
        ScramHash::Sha512 => SHA_512,
    };
    ScramCredentialInfo { mechanism, iterations: i32::try_from(iterations).unwrap_or(i32::MAX) }
}

pub(super) async fn alter(
    broker: &Broker,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut wanted: BTreeMap<String, Vec<CredentialChange>> = BTreeMap::new();
    for deletion in request.deletions {
        wanted.entry(deletion.name).or_default().push((deletion.mechanism, None));
    }

    for upsertion in request.upsertions {
        wanted.entry(upsertion.name.clone()).or_default().push((upsertion.mechanism, Some(upsertion)));
    }

    let mut begun = match Changes::begin(broker, Operation::Alter) {
        Ok(changes) => users(broker).await.map(|users| (changes, users)),
        Err(refused) => Err(refused),
    };
    let mut results = Vec::with_capacity(wanted.len());

    for (user, wanted) in wanted {
        let result = match &mut begun {
            Ok((changes, users)) => match change(users, &user, wanted) {
                Ok(change) => changes.make(change).await,
                Err(refused) => Err(refused),
            },
            Err(refused) => Err(refused.clone()),
        };
        let (error_code, error_message) = errors::fields(result);
        results.push(AlterUserScramCredentialsResult { user, error_code, error_message });
    }
    AlterUserScramCredentialsResponse { results, ..Default::default() }
}

/// Checks the changes of one user, and makes one request of them.
fn change(users: &Users, name: &str, wanted: Vec<CredentialChange>) -> Result<AccessRequest, Refusal> {
    if !Principal::is_name(name) {
        let problem = "the name must have 1 to 128 visible ASCII characters without `,` and `*`";
        return Err(refused(ErrorCode::UNACCEPTABLE_CREDENTIAL, problem));
    }

    let mut changes = KeysChanges { sha256: KeysChange::Keep, sha512: KeysChange::Keep };
    for (mechanism, password) in wanted {
        let (hash, change) = match mechanism {
            SHA_256 => (ScramHash::Sha256, &mut changes.sha256),
            SHA_512 => (ScramHash::Sha512, &mut changes.sha512),
            _ => {
                let problem = "the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512";
                return Err(refused(ErrorCode::UNSUPPORTED_SASL_MECHANISM, problem));
            }
        };
        if *change != KeysChange::Keep {
            let problem = "a request may change each mechanism only once";
            return Err(refused(ErrorCode::DUPLICATE_RESOURCE, problem));
        }
        *change = match password {
            Some(password) => KeysChange::Set(keys(hash, &password)?.into()),
            None if users.get(name).into_iter().flatten().any(|(known, _)| *known == hash) => {
                KeysChange::Remove
            }
            None => {
                let problem = "it has no password for the mechanism to remove";
                return Err(refused(ErrorCode::RESOURCE_NOT_FOUND, problem));
            }
        };
    }
    Ok(AccessRequest::ChangeKeys { name: name.to_owned(), changes: Box::new(changes) })
}

fn keys(hash: ScramHash, password: &ScramCredentialUpsertion) -> Result<ScramKeys, Refusal> {
    let ScramCredentialUpsertion { iterations, salt, salted_password, .. } = password;
    let allowed = u32::try_from(*iterations).ok().filter(|found| ITERATIONS.contains(found));
    let salted = &salted_password.0;
    let expected = hash.digest(&[]).len();
    let problem = match allowed.and_then(NonZeroU32::new) {
        None => format!(
            "the password has {iterations} iterations: use {} to {}",
            ITERATIONS.start(),
            ITERATIONS.end()
        ),
        Some(_) if !SALT_BYTES.contains(&salt.len()) => {
            format!("the salt has {} bytes: use {} to {}", salt.len(), SALT_BYTES.start(), SALT_BYTES.end())
        }
        Some(_) if salted.len() != expected => {
            format!("the salted password has {} bytes, and its mechanism produces {expected}", salted.len())
        }
        Some(iterations) => return Ok(ScramKeys::of_salted(hash, salted, salt, iterations)),
    };
    Err(refused(ErrorCode::UNACCEPTABLE_CREDENTIAL, &problem))
}

fn refused(code: ErrorCode, problem: &str) -> Refusal {
    (code, format!("E2231 the user was not changed, because {problem}"))
}
