//! Decodes an Avro record to JSON.
//!
//! The JSON of the library `apache-avro` loses scales, dates and the branches of unions. So this module walks
//! the schema itself, and reads the bytes in the same walk. That way it allocates nothing for a length that a
//! record only claims, and maps keep their order. Each step writes JSON, so the limits of [`Json`] also bound
//! the time and the stack.
//!
//! The library only parses the schema (see `compile`), and converts decimals and UUIDs.

mod compile;
mod logical;

use apache_avro::Uuid;

use crate::error::{DecodeError, mismatch};
use crate::framing::{take, zigzag};
use crate::json::{Json, WriteResult};
use logical::Time;

#[derive(Debug)]
pub(crate) struct Avro {
    pub(crate) name: String,
    root: Type,
    named: Vec<Type>,
}

#[derive(Debug)]
enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    /// With the size, if it is fixed.
    Bytes(Option<usize>),
    Uuid(Option<usize>),
    Decimal {
        size: Option<usize>,
        scale: usize,
    },
    BigDecimal,
    Duration,
    /// With the nanoseconds of its unit.
    Time(Time, i64),
    Enum(Vec<String>),
    Array(Box<Type>),
    Map(Box<Type>),
    /// A branch has a name if the JSON shows it. No branch is a union.
    Union(Vec<(Option<String>, Type)>),
    Record(Vec<(String, Type)>),
    /// The index of a record, an enum or a fixed type in [`Avro::named`].
    Named(usize),
}

impl Avro {
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, DecodeError> {
        let mut reader = Reader { named: &self.named, rest: payload, json: Json::for_payload(payload) };
        if matches!(self.root, Type::Bytes(None)) {
            // Confluent's serializers write no length for this schema.
            reader.json.base64(payload)?;
            return reader.json.finish();
        }
        match (reader.value(&self.root), payload.len() - reader.rest.len()) {
            (Ok(()), used) if used == payload.len() => reader.json.finish(),
            (Ok(()), used) => {
                Err(mismatch(format_args!("the value ends after {used} of {} bytes", payload.len())))
            }
            (Err(DecodeError::Mismatch(reason)), used) => {
                Err(mismatch(format_args!("after {used} bytes, {reason}")))
            }
            (Err(error), _) => Err(error),
        }
    }
}

struct Reader<'a> {
    named: &'a [Type],
    rest: &'a [u8],
    json: Json,
}

impl Reader<'_> {
    fn value(&mut self, of: &Type) -> WriteResult {
        let Self { named, rest, json } = self;
        match of {
            Type::Null => json.value(()),
            Type::Boolean => json.value(choose(&[false, true], u8::from_le_bytes(array(rest)?).into())?),
            Type::Int => {
                json.value(i32::try_from(zigzag(rest)?).map_err(|_| mismatch("an int exceeds 32 bits"))?)
            }
            Type::Long => json.value(zigzag(rest)?),
            Type::Float => json.float(f32::from_le_bytes(array(rest)?)),
            Type::Double => json.float(f64::from_le_bytes(array(rest)?)),
            Type::String => json.value(string(rest)?),
            Type::Bytes(size) => json.base64(bytes(rest, *size)?),
            Type::Uuid(size) => {
                json.value(Uuid::from_slice(bytes(rest, *size)?).map_err(mismatch)?.to_string())
            }
            Type::Decimal { size, scale } => {
                json.value(logical::decimal(bytes(rest, *size)?, i64::try_from(*scale).unwrap_or(i64::MAX))?)
            }
            Type::BigDecimal => json.value(logical::big_decimal(bytes(rest, None)?)?),
            Type::Duration => json.value(logical::duration(rest)?),
            Type::Time(time, unit_ns) => time.write(zigzag(rest)?, *unit_ns, json),
            Type::Enum(symbols) => json.value(choose(symbols, zigzag(rest)?)?),
            Type::Array(item) => self.blocks(*b"[]", |reader| reader.value(item)),
            Type::Map(item) => self.blocks(*b"{}", |reader| {
                reader.json.key(string(&mut reader.rest)?)?;
                reader.value(item)
            }),
            Type::Union(branches) => match choose(branches, zigzag(rest)?)? {
                (Some(name), branch) => self.object([(name, branch)]),
                (None, branch) => self.value(branch),
            },
            Type::Record(fields) => self.object(fields.iter().map(|(name, of)| (name, of))),
            Type::Named(index) => {
                let of = named.get(*index).ok_or_else(|| mismatch("a type has no definition"))?;
                self.value(of)
            }
        }
    }

    fn object<'t>(&mut self, fields: impl IntoIterator<Item = (&'t String, &'t Type)>) -> WriteResult {
        self.json.open(b'{')?;
        for (name, of) in fields {
            self.json.key(name)?;
            self.value(of)?;
        }
        self.json.close(b'}')
    }

    /// The items of an array or a map. After a negative count, a block also has its size.
    fn blocks(&mut self, [open, close]: [u8; 2], item: impl Fn(&mut Self) -> WriteResult) -> WriteResult {
        self.json.open(open)?;
        loop {
            let count = zigzag(&mut self.rest)?;
            if count == 0 {
                return self.json.close(close);
            }
            if count < 0 {
                zigzag(&mut self.rest)?;
            }

            for _ in 0..count.unsigned_abs() {
                item(self)?;
            }
        }
    }
}

fn choose<T>(choices: &[T], index: i64) -> Result<&T, DecodeError> {
    let chosen = usize::try_from(index).ok().and_then(|index| choices.get(index));
    chosen
        .ok_or_else(|| mismatch(format_args!("a type with {} choices has the index {index}", choices.len())))
}

fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    take(rest, N)?.try_into().map_err(mismatch)
}

fn bytes<'a>(rest: &mut &'a [u8], size: Option<usize>) -> Result<&'a [u8], DecodeError> {
    match size {
        Some(size) => take(rest, size),
        None => zigzag(rest).and_then(|length| take(rest, length)),
    }
}

fn string<'a>(rest: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    str::from_utf8(bytes(rest, None)?).map_err(|_| mismatch("a string is not UTF-8"))
}
