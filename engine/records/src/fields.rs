//! Reads and writes the fields of files, raft entries, and messages between nodes.
//!
//! All replicas must encode equal values as equal bytes, and a decoder must survive hostile input. So these
//! formats share one simple encoding.
//!
//! Numbers are little-endian. A text is its length (2 bytes) and UTF-8. A list is its length (4 bytes) and
//! its items. A set or a map is a list in ascending order without duplicates, so equal values have equal
//! bytes. An optional value is one byte, 0 or 1, and the value. A result is one byte, 1 for success, and the
//! value or the error.
//!
//! 1. A [`Field`] is a type with such an encoding. [`encode_struct`](crate::encode_struct) and
//!    [`encode_enum`](crate::encode_enum) declare it for a struct or an enum. One declaration serves the
//!    reader and the writer, so they always agree.
//! 2. [`FieldReader`] decodes untrusted bytes. It checks every length against its limit, and never reserves
//!    more memory in advance than the input has bytes. Its errors name the field.
//! 3. [`FieldWriter`] remembers whether a value exceeds its limit. No reader would accept such bytes, so the
//!    caller can refuse to store them.
//!
//! Not here: checksums, and the meaning of the fields. Both belong to each format.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;

use bytes::Bytes;

/// Longest text in bytes, unless a format states another limit.
pub const TEXT_BYTES_MAX: usize = 255;
/// Most items of a list, a set or a map, unless a format states another limit.
pub const ITEMS_MAX: usize = 4096;

/// A field that does not decode, and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("field `{field}`: {problem}")]
#[expect(missing_docs, reason = "the message explains the fields")]
pub struct MalformedField {
    pub field: &'static str,
    pub problem: &'static str,
}

/// A type with one encoding.
pub trait Field: Sized {
    /// Appends the value to `out`.
    fn write(&self, out: &mut FieldWriter);

    /// Reads a value.
    ///
    /// # Errors
    /// [`MalformedField`] names `field`, or the invalid part of a struct.
    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField>;

    /// The bytes of this value alone, as in [`FieldWriter::into_bytes`].
    fn to_bytes(&self) -> Bytes {
        let mut out = FieldWriter::new();
        self.write(&mut out);
        out.bytes.into()
    }

    /// Reads a value that takes all of `bytes`.
    ///
    /// # Errors
    /// [`MalformedField`], also for trailing bytes.
    fn from_bytes(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        let value = from.get("value")?;
        from.end().map(|()| value)
    }
}

/// Encodes fields into a byte vector.
#[derive(Clone, Debug, Default)]
pub struct FieldWriter {
    bytes: Vec<u8>,
    /// A text or a list is too long, so no reader accepts the bytes.
    exceeds: bool,
}

impl FieldWriter {
    /// An empty writer.
    #[must_use]
    pub const fn new() -> Self {
        Self { bytes: Vec::new(), exceeds: false }
    }

    /// An empty writer that takes `bytes` without growing.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), exceeds: false }
    }

    /// Writes a value.
    pub fn put(&mut self, value: &impl Field) -> &mut Self {
        value.write(self);
        self
    }

    /// Writes bytes without their length.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// Writes a text of at most `bytes_max` bytes.
    pub fn text(&mut self, text: &str, bytes_max: usize) -> &mut Self {
        self.exceeds |= text.len() > bytes_max;
        self.put(&u16::try_from(text.len()).unwrap_or(u16::MAX)).bytes(text.as_bytes())
    }

    /// Writes a list of at most `max` items, each with `write`.
    pub fn each<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        max: usize,
        mut write: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        self.exceeds |= items.len() > max;
        self.put(&u32::try_from(items.len()).unwrap_or(u32::MAX));
        items.for_each(|item| write(self, item));
        self
    }

    /// Writes a list of at most `max` items.
    pub fn list<T: Field>(&mut self, items: &[T], max: usize) -> &mut Self {
        self.each(items.iter(), max, |out, item| item.write(out))
    }

    /// Writes a list that is in ascending order and has at most `max` items.
    pub fn sorted<T: Field>(&mut self, items: &[T], max: usize) -> &mut Self {
        self.list(items, max)
    }

    /// Writes a set of at most `max` items.
    pub fn set<T: Field>(&mut self, items: &BTreeSet<T>, max: usize) -> &mut Self {
        self.each(items.iter(), max, |out, item| item.write(out))
    }

    /// Writes a map of at most `max` items.
    pub fn map<K: Field, V: Field>(&mut self, items: &BTreeMap<K, V>, max: usize) -> &mut Self {
        self.each(items.iter(), max, |out, (key, value)| {
            out.put(key).put(value);
        })
    }

    /// The bytes so far.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// The bytes, even if a text or a list is too long. A reader then rejects them like damaged bytes.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// The bytes, unless a text or a list is too long.
    #[must_use]
    pub fn into_valid_bytes(self) -> Option<Vec<u8>> {
        (!self.exceeds).then_some(self.bytes)
    }
}

/// Decodes fields from a byte slice.
#[derive(Clone, Debug)]
pub struct FieldReader<'a> {
    left: &'a [u8],
}

#[expect(clippy::missing_errors_doc, reason = "each error is a field that does not decode")]
impl<'a> FieldReader<'a> {
    /// Reads from the start of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { left: bytes }
    }

    /// Reads a value.
    pub fn get<T: Field>(&mut self, field: &'static str) -> Result<T, MalformedField> {
        T::read(self, field)
    }

    /// Reads a field that has only one valid value, such as magic bytes or a reserved zero.
    pub fn only<T: Field + PartialEq + Copy>(
        &mut self,
        field: &'static str,
        valid: T,
    ) -> Result<(), MalformedField> {
        let is_valid = self.get::<T>(field)? == valid;
        if is_valid {
            Ok(())
        } else {
            Err(MalformedField { field, problem: "not the value that it must have" })
        }
    }

    /// Reads `len` bytes.
    #[inline]
    pub fn bytes(&mut self, field: &'static str, len: usize) -> Result<&'a [u8], MalformedField> {
        let parts = self.left.split_at_checked(len);
        let (bytes, left) = parts.ok_or(MalformedField { field, problem: "the bytes end inside it" })?;
        self.left = left;
        Ok(bytes)
    }

    /// Reads a text of at most `bytes_max` bytes.
    pub fn text(&mut self, field: &'static str, bytes_max: usize) -> Result<String, MalformedField> {
        let len = usize::from(self.get::<u16>(field)?);
        if len > bytes_max {
            return Err(MalformedField { field, problem: "longer than is allowed" });
        }

        let text = std::str::from_utf8(self.bytes(field, len)?);
        text.map(str::to_owned).map_err(|_| MalformedField { field, problem: "not UTF-8" })
    }

    /// Reads a list of at most `max` items.
    pub fn list<T: Field>(&mut self, field: &'static str, max: usize) -> Result<Vec<T>, MalformedField> {
        let count = usize::try_from(self.get::<u32>(field)?).unwrap_or(usize::MAX);
        if count > max {
            return Err(MalformedField { field, problem: "more items than are allowed" });
        }

        // The input may end long before the stated number of items.
        let mut items = Vec::with_capacity(count.min(self.left.len() / size_of::<T>().max(1)));
        for _ in 0..count {
            items.push(self.get(field)?);
        }
        Ok(items)
    }

    /// Reads a list of at most `max` items, which must be in ascending order without duplicates.
    pub fn sorted<T: Field + PartialOrd>(
        &mut self,
        field: &'static str,
        max: usize,
    ) -> Result<Vec<T>, MalformedField> {
        let items = self.list(field, max)?;
        ascending(field, &items, |item| item)?;
        Ok(items)
    }

    /// Reads a set of at most `max` items.
    pub fn set<T: Field + Ord>(
        &mut self,
        field: &'static str,
        max: usize,
    ) -> Result<BTreeSet<T>, MalformedField> {
        Ok(self.sorted(field, max)?.into_iter().collect())
    }

    /// Reads a map of at most `max` items.
    pub fn map<K: Field + Ord, V: Field>(
        &mut self,
        field: &'static str,
        max: usize,
    ) -> Result<BTreeMap<K, V>, MalformedField> {
        let items = self.list::<(K, V)>(field, max)?;
        ascending(field, &items, |(key, _)| key)?;
        Ok(items.into_iter().collect())
    }

    /// The bytes that are left.
    #[must_use]
    pub const fn left(&self) -> &'a [u8] {
        self.left
    }

    /// Rejects trailing bytes.
    pub const fn end(&self) -> Result<(), MalformedField> {
        if self.left.is_empty() {
            return Ok(());
        }
        Err(MalformedField { field: "end", problem: "more bytes after the last field" })
    }
}

fn ascending<T, K: PartialOrd>(
    field: &'static str,
    items: &[T],
    key: impl Fn(&T) -> &K,
) -> Result<(), MalformedField> {
    let is_ascending = items.is_sorted_by(|before, after| key(before) < key(after));
    if is_ascending { Ok(()) } else { Err(MalformedField { field, problem: "not in ascending order" }) }
}

macro_rules! numbers {
    ($($number:ty)+) => {$(
        impl Field for $number {
            #[inline]
            fn write(&self, out: &mut FieldWriter) {
                out.bytes(&self.to_le_bytes());
            }

            #[inline]
            fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                from.get(field).map(Self::from_le_bytes)
            }
        }
    )+};
}

numbers!(u8 u16 u32 u64 u128 i16 i32 i64);

impl<const N: usize> Field for [u8; N] {
    fn write(&self, out: &mut FieldWriter) {
        out.bytes(self);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let bytes = from.bytes(field, N)?.first_chunk();
        bytes.copied().ok_or(MalformedField { field, problem: "the bytes end inside it" })
    }
}

impl Field for bool {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&u8::from(*self));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        match from.get::<u8>(field)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(MalformedField { field, problem: "neither 0 nor 1" }),
        }
    }
}

impl Field for String {
    fn write(&self, out: &mut FieldWriter) {
        out.text(self, TEXT_BYTES_MAX);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        from.text(field, TEXT_BYTES_MAX)
    }
}

/// The version of IP (1 byte), then the address in network order.
impl Field for IpAddr {
    fn write(&self, out: &mut FieldWriter) {
        match self {
            Self::V4(address) => out.put(&4_u8).put(&address.octets()),
            Self::V6(address) => out.put(&6_u8).put(&address.octets()),
        };
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        match from.get::<u8>(field)? {
            4 => from.get::<[u8; 4]>(field).map(Self::from),
            6 => from.get::<[u8; 16]>(field).map(Self::from),
            _ => Err(MalformedField { field, problem: "unknown" }),
        }
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.is_some());
        self.iter().for_each(|value| value.write(out));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok(if from.get(field)? { Some(from.get(field)?) } else { None })
    }
}

impl<T: Field, E: Field> Field for Result<T, E> {
    fn write(&self, out: &mut FieldWriter) {
        match self {
            Ok(value) => out.put(&true).put(value),
            Err(error) => out.put(&false).put(error),
        };
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok(if from.get(field)? { Ok(from.get(field)?) } else { Err(from.get(field)?) })
    }
}

impl<T: Field> Field for Box<T> {
    fn write(&self, out: &mut FieldWriter) {
        T::write(self, out);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        from.get(field).map(Self::new)
    }
}

impl Field for () {
    fn write(&self, _: &mut FieldWriter) {}

    fn read(_: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(())
    }
}

impl<T: Field> Field for Range<T> {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.start).put(&self.end);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok(from.get(field)?..from.get(field)?)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.0).put(&self.1);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok((from.get(field)?, from.get(field)?))
    }
}

macro_rules! collections {
    ($($kind:ident: $collection:ty, $($item:ident: $bound:path),+;)+) => {$(
        impl<$($item: Field + $bound),+> Field for $collection {
            fn write(&self, out: &mut FieldWriter) {
                out.$kind(self, ITEMS_MAX);
            }

            fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                from.$kind(field, ITEMS_MAX)
            }
        }
    )+};
}

collections! {
    list: Vec<T>, T: Sized;
    set: BTreeSet<T>, T: Ord;
    map: BTreeMap<K, V>, K: Ord, V: Sized;
}

/// Declares the encoding of types that contain one field, such as ids.
#[macro_export]
macro_rules! encode_newtype {
    ($($type:ident)+) => {$(
        impl $crate::fields::Field for $type {
            fn write(&self, out: &mut $crate::fields::FieldWriter) {
                out.put(&self.0);
            }

            fn read(
                from: &mut $crate::fields::FieldReader<'_>,
                field: &'static str,
            ) -> Result<Self, $crate::fields::MalformedField> {
                from.get(field).map(Self)
            }
        }
    )+};
}

/// Declares the encoding of structs: the fields in the given order.
///
/// `name: text 249` is a text with another limit than [`TEXT_BYTES_MAX`].
/// `list`, `sorted`, `set` and `map` limit the items in the same way.
#[macro_export]
macro_rules! encode_struct {
    ($($type:ident { $($field:ident $(: $kind:ident $max:expr)?),+ $(,)? })+) => {$(
        impl $crate::fields::Field for $type {
            fn write(&self, out: &mut $crate::fields::FieldWriter) {
                $($crate::encode_field!(out, &self.$field $(, $kind $max)?);)+
            }

            fn read(
                from: &mut $crate::fields::FieldReader<'_>,
                _: &'static str,
            ) -> Result<Self, $crate::fields::MalformedField> {
                Ok(Self { $($field: $crate::decode_field!(from, $field $(, $kind $max)?)),+ })
            }
        }
    )+};
}

/// Declares an enum and its encoding: the number of the variant (1 byte), then its fields. A number never changes.
///
/// ```
/// tidelog_wire::encode_enum! {
///     enum Shape => corners: u8 {
///         1 = Circle(radius: u32) since 1 => 0,
///         2 = Square { side: u32, name: String as text 40 } since if name.is_empty() { 1 } else { 2 } => 4,
///     }
/// }
/// ```
/// `as text 40` is a limit, as in [`encode_struct`](crate::encode_struct). The column behind `=>` is optional. It
/// becomes a method, here `corners`. For an enum that exists, name only the numbers and the fields:
/// `encode_enum!(Side { 1 = Left, 2 = Right })`.
///
/// `since` is the first version that knows the variant, and may depend on its fields. If one row has it, all rows must.
/// It becomes the method `since`.
///
/// Also declares `number`, `write_fields` and `read_fields`, for formats that store the number
/// elsewhere.
#[macro_export]
macro_rules! encode_enum {
    ($(#[$meta:meta])* $vis:vis enum $type:ident $(=> $column:ident: $column_type:ty)? { $(
        $(#[$variant_meta:meta])*
        $number:literal = $variant:ident $(($inner:ident: $inner_type:ty $(as $inner_kind:ident $inner_max:expr)?))?
        $({ $($field:ident: $field_type:ty $(as $kind:ident $max:expr)?),+ $(,)? })?
        $(since $since:expr)? $(=> $cell:expr)?,
    )+ }) => {
        $(#[$meta])*
        $vis enum $type {
            $($(#[$variant_meta])* $variant $(($inner_type))? $({ $($field: $field_type),+ })?,)+
        }

        $crate::encode_enum!(@since $type $($variant $(($inner))? $({ $($field),+ })? $(=> $since)?,)+);
        $crate::encode_enum!(@column $type [$($column: $column_type)?] $($variant $(=> $cell)?,)+);
        $crate::encode_enum!($type { $(
            $number = $variant $(($inner $(: $inner_kind $inner_max)?))? $({ $($field $(: $kind $max)?),+ })?
        ),+ });
    };
    (@since $type:ident $($variant:ident $(($inner:ident))? $({ $($field:ident),+ })?,)+) => {};
    (@since $type:ident $($variant:ident $(($inner:ident))? $({ $($field:ident),+ })? => $since:expr,)+) => {
        impl $type {
            /// The first version that knows this value.
            pub(crate) fn since(&self) -> u16 {
                match self {
                    $(Self::$variant $(($inner))? $({ $($field),+ })? => {
                        $(_ = $inner;)?
                        $($(_ = $field;)+)?
                        $since
                    })+
                }
            }
        }
    };
    (@since $type:ident $($rows:tt)+) => {
        compile_error!(concat!("a row of `", stringify!($type), "` names no version: add `since N`"));
    };
    (@column $type:ident [] $($variant:ident,)+) => {};
    (@column $type:ident [$column:ident: $column_type:ty] $($variant:ident => $cell:expr,)+) => {
        impl $type {
            /// The value that the row of this variant has in the column of this name.
            #[must_use]
            pub const fn $column(&self) -> $column_type {
                match self {
                    $(Self::$variant { .. } => $cell,)+
                }
            }
        }
    };
    ($type:ident { $(
        $number:literal = $variant:ident $(($inner:ident $(: $inner_kind:ident $inner_max:expr)?))?
        $({ $($field:ident $(: $kind:ident $max:expr)?),+ $(,)? })?
    ),+ $(,)? }) => {
        impl $type {
            /// The number of the variant. It never changes.
            pub(crate) const fn number(&self) -> u8 {
                match self {
                    $(Self::$variant { .. } => $number,)+
                }
            }

            pub(crate) fn write_fields(&self, out: &mut $crate::fields::FieldWriter) {
                _ = &out; // An enum without fields does not use it.
                match self {
                    $(Self::$variant $(($inner))? $({ $($field),+ })? => {
                        $($crate::encode_field!(out, $inner $(, $inner_kind $inner_max)?);)?
                        $($($crate::encode_field!(out, $field $(, $kind $max)?);)+)?
                    })+
                }
            }

            /// Reads the fields of the variant with this number. `None` if there is none.
            pub(crate) fn read_fields(
                number: u8,
                from: &mut $crate::fields::FieldReader<'_>,
            ) -> Result<Option<Self>, $crate::fields::MalformedField> {
                _ = &from;
                Ok(Some(match number {
                    $($number => Self::$variant
                        $(($crate::decode_field!(from, $inner $(, $inner_kind $inner_max)?)))?
                        $({ $($field: $crate::decode_field!(from, $field $(, $kind $max)?)),+ })?,)+
                    _ => return Ok(None),
                }))
            }
        }

        impl $crate::fields::Field for $type {
            fn write(&self, out: &mut $crate::fields::FieldWriter) {
                self.write_fields(out.put(&self.number()));
            }

            fn read(
                from: &mut $crate::fields::FieldReader<'_>,
                field: &'static str,
            ) -> Result<Self, $crate::fields::MalformedField> {
                let found = Self::read_fields(from.get(field)?, from)?;
                found.ok_or($crate::fields::MalformedField { field, problem: "unknown" })
            }
        }
    };
}

/// Writes one field of [`encode_struct`] or [`encode_enum`].
#[doc(hidden)]
#[macro_export]
macro_rules! encode_field {
    ($out:ident, $value:expr) => {
        $out.put($value)
    };
    ($out:ident, $value:expr, $kind:ident $max:expr) => {
        $out.$kind($value, $max)
    };
}

/// Reads one field of [`encode_struct`] or [`encode_enum`].
#[doc(hidden)]
#[macro_export]
macro_rules! decode_field {
    ($from:ident, $field:ident) => {
        $from.get(stringify!($field))?
    };
    ($from:ident, $field:ident, $kind:ident $max:expr) => {
        $from.$kind(stringify!($field), $max)?
    };
}
