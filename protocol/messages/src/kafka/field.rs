//! Encoding of each field type.

use bytes::Bytes;
use tidelog_wire::ids::ChannelUuid;

use super::error::DecodeError;
use super::error_code::ErrorCode;
use super::messages::{Assignment, Batches, FloatBits, PartitionCursor, Secret};
use super::reader::Reader;
use super::writer::Writer;

/// A type that a field can have. The macro `messages!` implements it for structs.
pub(super) trait Field: Sized {
    /// Reads a value as `version` of its message encodes it.
    fn read(from: &mut Reader, version: i16) -> Result<Self, DecodeError>;

    /// Writes the value as `version` of its message encodes it.
    fn write(&self, to: &mut Writer, version: i16);
}

macro_rules! integers {
    ($($type:ty)+) => {$(
        impl Field for $type {
            fn read(from: &mut Reader, _: i16) -> Result<Self, DecodeError> {
                from.array().map(Self::from_be_bytes)
            }

            fn write(&self, to: &mut Writer, _: i16) {
                to.put(&self.to_be_bytes());
            }
        }
    )+};
}

integers!(i8 i16 i32 i64 u16 u64 u128);

/// These types are encoded like the value that they wrap.
macro_rules! newtypes {
    ($($type:ident)+) => {$(
        impl Field for $type {
            fn read(from: &mut Reader, version: i16) -> Result<Self, DecodeError> {
                Field::read(from, version).map(Self)
            }

            fn write(&self, to: &mut Writer, version: i16) {
                self.0.write(to, version);
            }
        }
    )+};
}

newtypes!(ChannelUuid ErrorCode FloatBits Secret);

impl Field for bool {
    fn read(from: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        from.array().map(|[byte]| byte != 0)
    }

    fn write(&self, to: &mut Writer, _: i16) {
        to.put(&[u8::from(*self)]);
    }
}

impl Field for Option<String> {
    fn read(from: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        from.string()
    }

    fn write(&self, to: &mut Writer, _: i16) {
        to.put_string(self.as_deref());
    }
}

impl Field for String {
    fn read(from: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        from.string()?.ok_or_else(|| from.malformed("must not be null"))
    }

    fn write(&self, to: &mut Writer, _: i16) {
        to.put_string(Some(self));
    }
}

impl Field for Option<Bytes> {
    fn read(from: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        from.bytes()
    }

    fn write(&self, to: &mut Writer, _: i16) {
        to.put_bytes(self.as_ref());
    }
}

impl Field for Bytes {
    fn read(from: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        from.bytes()?.ok_or_else(|| from.malformed("must not be null"))
    }

    fn write(&self, to: &mut Writer, _: i16) {
        to.put_bytes(Some(self));
    }
}

impl Field for Batches {
    fn read(from: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        // The protocol allows null here.
        let all = Option::<Bytes>::read(from, version)?.unwrap_or_default();
        Ok(Self(if all.is_empty() { Vec::new() } else { vec![all] }))
    }

    fn write(&self, to: &mut Writer, _: i16) {
        to.put_pieces(&self.0);
    }
}

/// Structs that may be null. A byte tells whether the struct is there.
macro_rules! nullable_structs {
    ($($type:ident)+) => {$(
        impl Field for Option<$type> {
            fn read(from: &mut Reader, version: i16) -> Result<Self, DecodeError> {
                if i8::read(from, version)? == 1 { $type::read(from, version).map(Some) } else { Ok(None) }
            }

            fn write(&self, to: &mut Writer, version: i16) {
                match self {
                    Some(value) => {
                        1_i8.write(to, version);
                        value.write(to, version);
                    }
                    None => (-1_i8).write(to, version),
                }
            }
        }
    )+};
}

nullable_structs!(Assignment PartitionCursor);

impl<T: Field> Field for Option<Vec<T>> {
    fn read(from: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let Some(count) = from.count(size_of::<T>())? else { return Ok(None) };
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(T::read(from, version)?);
        }
        Ok(Some(elements))
    }

    fn write(&self, to: &mut Writer, version: i16) {
        to.put_length(self.as_ref().map(Vec::len));
        for element in self.iter().flatten() {
            element.write(to, version);
        }
    }
}

impl<T: Field> Field for Vec<T> {
    fn read(from: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        Option::<Self>::read(from, version)?.ok_or_else(|| from.malformed("must not be null"))
    }

    fn write(&self, to: &mut Writer, version: i16) {
        to.put_length(Some(self.len()));
        for element in self {
            element.write(to, version);
        }
    }
}
