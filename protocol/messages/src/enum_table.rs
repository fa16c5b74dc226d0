//! Enums that have the name of each variant in its row.

/// Declares an enum whose rows end with `=> "text"`, and a function that returns the text. An enum without fields can
/// also declare `ALL`, which lists the variants in the order of the rows.
macro_rules! enum_table {
    (
        $(#[$meta:meta])*
        pub enum $type:ident {
            $($(#[$doc:meta])* $variant:ident $(($($inner:tt)+))? $({ $($fields:tt)+ })? => $text:literal,)+
        }
        $(#[$function_doc:meta])*
        pub const fn $function:ident($(&$by_reference:ident)? $($by_value:ident)?);
        $($all:tt)*
    ) => {
        $(#[$meta])*
        pub enum $type {
            $($(#[$doc])* $variant $(($($inner)+))? $({ $($fields)+ })?,)+
        }

        impl $type {
            $crate::enum_table::enum_table!(@all [$($variant)+] $($all)*);

            $(#[$function_doc])*
            #[must_use]
            pub const fn $function($(&$by_reference)? $($by_value)?) -> &'static str {
                match $($by_reference)? $($by_value)? {
                    $(Self::$variant { .. } => $text,)+
                }
            }
        }
    };
    (@all $variants:tt) => {};
    (@all [$($variant:ident)+] $(#[$doc:meta])* pub const ALL: [Self; $count:literal];) => {
        $(#[$doc])*
        pub const ALL: [Self; $count] = [$(Self::$variant),+];
    };
    (@all [$($variant:ident)+] $(#[$doc:meta])* pub const ALL: &[Self];) => {
        $(#[$doc])*
        pub const ALL: &[Self] = &[$(Self::$variant),+];
    };
}

pub(crate) use enum_table;
