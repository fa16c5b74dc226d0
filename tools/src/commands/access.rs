//! `tidelog user`, `tidelog token`, `tidelog acl` and `tidelog quota`: who clients are, what they may do, and how fast.

pub(crate) mod acl;
pub(crate) mod quota;
pub(crate) mod token;
pub(crate) mod user;
