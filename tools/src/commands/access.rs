//! `tidelog user`, `tidelog acl` and `tidelog quota`: who clients are, what they may do, and how fast.

pub(crate) mod acl;
pub(crate) mod quota;
pub(crate) mod user;
