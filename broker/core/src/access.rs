//! A cluster must know who its clients are, and what each client may use. This feature checks logins, and
//! lets administrators change users, permissions, quotas and certificates.
//!
//! | file | contents |
//! |---|---|
//! | `authentication` | the check of passwords |
//! | `tokens` | logins with the token of an OIDC provider |
//! | `users` | lists and changes users, permissions and quotas |
//! | `certificates` | the certificates of this node and of its clients; revocations |
//! | `quotas`, `buckets` | makes a request wait until its client is within its quota of bytes per second |
//!
//! Not here: the permission checks. Every feature gets them from its [`Context`].

pub(crate) mod authentication;
mod buckets;
pub(crate) mod certificates;
pub(crate) mod quotas;
pub(crate) mod tokens;
mod users;

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tidelog_tls::{Credentials, HostCredentials};

use crate::context::Context;
use crate::forwarding;

/// Logins, users, permissions, quotas and certificates, for one client.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<AccessState>,
}

/// The state of logins, certificates and quotas on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct AccessState {
    forwarding: Arc<forwarding::ForwardingState>,
    credentials: OnceLock<(Credentials, Option<HostCredentials>)>,
    admin_certificate: OnceLock<HostCredentials>,
    certificates: certificates::Certificates,
    buckets: buckets::Buckets,
    tokens: Mutex<Option<Arc<dyn tokens::Tokens>>>,
}

impl AccessState {
    pub(crate) fn new(forwarding: &Arc<forwarding::ForwardingState>) -> Self {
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
