//! The macro that turns the table of messages into structs, decoder and encoder.
//! [`messages`](super::messages) explains the notation.

/// Generates a struct with `Default` and `Field` for each declaration.
macro_rules! messages {
    ($(
        $(#[$doc:meta])*
        pub struct $name:ident {
            $(
                $(#[$field_doc:meta])*
                $field:ident: $type:ty $([$($versions:tt)+])? $(= $default:expr)?,
            )+
        }
        $(tagged {
            $($tag:literal => $tagged:ident: $tagged_type:ty [$($tagged_versions:tt)+] $(= $tagged_default:expr)?,)+
        })?
    )+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)+
            $($(pub $tagged: $tagged_type,)+)?
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $crate::kafka::table::default_value!($($default)?),)+
                    $($($tagged: $crate::kafka::table::default_value!($($tagged_default)?),)+)?
                }
            }
        }

        impl $crate::kafka::field::Field for $name {
            fn read(
                from: &mut $crate::kafka::reader::Reader,
                version: i16,
            ) -> Result<Self, $crate::kafka::DecodeError> {
                let mut message = Self::default();
                $(if $crate::kafka::table::has_field!(version $(, $($versions)+)?) {
                    from.field = concat!(stringify!($name), ".", stringify!($field));
                    message.$field = $crate::kafka::field::Field::read(from, version)?;
                })+
                from.tags(|_tag, _from| {
                    $($(if _tag == $tag && $crate::kafka::table::has_field!(version, $($tagged_versions)+) {
                        _from.field = concat!(stringify!($name), ".", stringify!($tagged));
                        message.$tagged = $crate::kafka::field::Field::read(_from, version)?;
                    })+)?
                    Ok(())
                })?;
                Ok(message)
            }

            fn write(&self, to: &mut $crate::kafka::writer::Writer, version: i16) {
                $(if $crate::kafka::table::has_field!(version $(, $($versions)+)?) {
                    $crate::kafka::field::Field::write(&self.$field, to, version);
                })+
                to.put_tags(&[$($({
                    let present = $crate::kafka::table::has_field!(version, $($tagged_versions)+);
                    let unset: $tagged_type = $crate::kafka::table::default_value!($($tagged_default)?);
                    (present && self.$tagged != unset).then(|| {
                        let mut value = $crate::kafka::writer::Writer::new(false);
                        value.flexible = true;
                        $crate::kafka::field::Field::write(&self.$tagged, &mut value, version);
                        ($tag, value)
                    })
                }),+)?]);
            }
        }

        #[cfg(test)]
        impl $crate::kafka::tests::Sample for $name {
            fn sample(random: &mut $crate::kafka::tests::Random, version: i16) -> Self {
                let mut message = Self::default();
                $(if $crate::kafka::table::has_field!(version $(, $($versions)+)?) {
                    message.$field = $crate::kafka::tests::Sample::sample(random, version);
                })+
                $($(if $crate::kafka::table::has_field!(version, $($tagged_versions)+) {
                    message.$tagged = $crate::kafka::tests::Sample::sample(random, version);
                })+)?
                message
            }
        }
    )+};
}

/// Whether a version of a message has a field. Without a range, all versions have it.
macro_rules! has_field {
    ($version:ident) => {
        true
    };
    ($version:ident, $($range:tt)+) => {
        ($($range)+).contains(&$version)
    };
}

/// The value of a field that is not set.
macro_rules! default_value {
    () => {
        Default::default()
    };
    ($value:expr) => {
        $value
    };
}

pub(super) use {default_value, has_field, messages};
