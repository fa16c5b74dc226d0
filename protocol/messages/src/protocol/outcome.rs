//! [`Outcome`]: whether a failed request took effect, and the table in which errors name theirs.

use super::{ErrorReply, Request, Retry};

/// Whether a failed request took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request took effect, or the cluster has committed it and completes it.
    Committed,
    /// The request did not take effect, and never will.
    NotCommitted,
    /// The request may have taken effect, or may still do so. Check before you repeat it.
    Unknown,
}

impl Outcome {
    /// The name of the outcome, for programs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::NotCommitted => "not_committed",
            Self::Unknown => "unknown",
        }
    }

    /// Outcome of a request to which a node answered with an error.
    #[must_use]
    pub const fn of(reply: &ErrorReply) -> Self {
        match reply.retry {
            Retry::MayHaveCommitted => Self::Unknown,
            Retry::Never | Retry::Here { .. } | Retry::Leader => Self::NotCommitted,
        }
    }

    /// Outcome of a request that was sent, but has no valid answer.
    #[must_use]
    pub const fn unanswered(request: &Request) -> Self {
        if request.has_side_effects() { Self::Unknown } else { Self::NotCommitted }
    }
}

/// Declares an enum of errors whose rows end with their [`Outcome`], and its method `outcome`. So a row has all of an
/// error: its code, its message, its fields and its outcome.
///
/// | end of a row | outcome |
/// |---|---|
/// | `=> Committed`, `=> NotCommitted`, `=> Unknown` | this one |
/// | `=> of(source)` | that of the error in the field `source`. The first field of a tuple is `0` |
/// | `=> field(outcome)` | the value of the field `outcome` |
#[macro_export]
macro_rules! error_table {
    (
        $(#[$($meta:tt)+])*
        pub enum $type:ident {
            $(
                $(#[$($row_meta:tt)+])*
                $variant:ident $(($($inner:tt)+))? $({ $($fields:tt)+ })? => $outcome:ident $(($field:tt))?,
            )+
        }
    ) => {
        $(#[$($meta)+])*
        pub enum $type {
            $($(#[$($row_meta)+])* $variant $(($($inner)+))? $({ $($fields)+ })?,)+
        }

        impl $type {
            /// The outcome of the step that failed. Steps that were complete before remain.
            #[must_use]
            pub fn outcome(&self) -> $crate::protocol::Outcome {
                match self {
                    $(Self::$variant { $($field: value,)? .. } => $crate::error_table!(@row $outcome value),)+
                }
            }
        }
    };
    (@row of $value:ident) => { $value.outcome() };
    (@row field $value:ident) => { *$value };
    (@row $outcome:ident $value:ident) => { $crate::protocol::Outcome::$outcome };
}
