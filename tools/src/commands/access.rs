//! `tidelog user` and `tidelog acl`: who clients are, and what they may do.

pub(crate) mod acl;
pub(crate) mod user;
