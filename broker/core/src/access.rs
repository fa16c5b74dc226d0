//! Access: how clients log in, and what administrators change about users, permissions, quotas and certificates.
//!
//! | file | contents |
//! |---|---|
//! | `authentication` | the check of passwords |
//! | `tokens` | logins with the token of an OIDC provider |
//! | `users` | lists and changes users, permissions and quotas |
//! | `certificates` | the certificates of this node and of its clients; revocations |
//! | `quotas`, `buckets` | lets requests wait for their quota |
//!
//! Not here: whether a caller may do something, which every feature asks its [`Context`].

pub(crate) mod authentication;
mod buckets;
pub(crate) mod certificates;
pub(crate) mod quotas;
pub(crate) mod tokens;
mod users;

use std::sync::{Arc, OnceLock};

use tidelog_tls::{Credentials, HostCredentials};

use crate::context::Context;
use crate::forwarding;
use crate::mutex::Mutex;

/// Logins, users, permissions, quotas and certificates, for one client.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<Shared>,
}

/// What all callers share.
#[derive(Debug)]
pub(crate) struct Shared {
    forwarding: Arc<forwarding::Shared>,
    credentials: OnceLock<(Credentials, Option<HostCredentials>)>,
    admin_certificate: OnceLock<HostCredentials>,
    certificates: certificates::Certificates,
    buckets: buckets::Buckets,
    tokens: Mutex<Option<Arc<dyn tokens::Tokens>>>,
}

impl Shared {
    pub(crate) fn new(forwarding: &Arc<forwarding::Shared>) -> Self {
        Self {
            forwarding: Arc::clone(forwarding),
            credentials: OnceLock::new(),
            admin_certificate: OnceLock::new(),
            certificates: certificates::Certificates::default(),
            buckets: buckets::Buckets::default(),
            tokens: Mutex::new(None),
        }
    }

    pub(crate) const fn serve<'a>(self: &'a Arc<Self>, context: &'a Arc<Context>) -> Access<'a> {
        Access { context, shared: self }
    }
}
