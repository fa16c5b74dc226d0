//! The reasons why a name of a channel or of a cursor is refused.

use tidelog_wire::encode_enum;

encode_enum! {
    /// The rule that a name breaks.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
    pub enum NameProblem {
        /// The name is empty.
        #[error("it is empty")]
        1 = Empty,
        /// The name has more than 249 characters.
        #[error("it has more than 249 characters")]
        2 = TooLong,
        /// The name has a character that is not allowed.
        #[error("it has a character that is not allowed")]
        3 = Character,
        /// The name is `.` or `..`.
        #[error("it is `.` or `..`")]
        4 = Dots,
    }
}
