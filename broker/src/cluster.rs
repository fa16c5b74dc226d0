//! The cluster as operators see it and change it.
//!
//! | file | content |
//! |---|---|
//! | `views` | nodes, groups and channels |
//! | `members` | removal of nodes, distribution of replicas and leaders |
//! | `leaders` | elections of preferred leaders |
//! | `readiness` | whether other nodes may be stopped |
//! | `echo` | round-trip times |

mod echo;
pub(crate) mod leaders;
pub(crate) mod members;
pub(crate) mod readiness;
pub(crate) mod views;
