//! A compiled schema of any format, so that the cache need not tell Avro, Protobuf and JSON Schema apart.
//!
//! A hostile schema must not crash the node. So parsing runs on a thread of its own with a large stack, and a
//! panic becomes an error.

use crate::avro::Avro;
use crate::error::{DecodeError, one_line};
use crate::framing::FramedPayload;
use crate::json_schema::JsonSchema;
use crate::protobuf::Protobuf;
use crate::registry::{Format, Sources};

/// The parsers recurse with large frames, above all in a debug build. Unused stack takes no memory.
const PARSER_STACK_BYTES: usize = 64 << 20;

/// A key or a value as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedJson {
    /// The format, the type and the id, such as `Avro shop.User, schema 1`.
    pub schema: String,
    /// One line of valid JSON, of at most 4 MiB.
    pub json: String,
}

#[derive(Debug)]
pub(crate) enum Schema {
    Avro(Avro),
    Protobuf(Protobuf),
    Json(JsonSchema),
}

impl Schema {
    /// Parses on a thread of its own, so the caller's stack does not matter, and a panic becomes an error.
    pub(crate) fn compile(sources: &Sources) -> Result<Self, String> {
        let parse = || match sources.format {
            Format::Avro => Avro::compile(&sources.files).map(Self::Avro),
            Format::Protobuf => Protobuf::compile(&sources.files).map(Self::Protobuf),
            Format::Json => JsonSchema::compile(&sources.files).map(Self::Json),
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("schema".to_owned()).stack_size(PARSER_STACK_BYTES);
            let parser = thread.spawn_scoped(scope, parse).map_err(|error| format!("no thread: {error}"))?;
            parser.join().map_err(|_| "its parser has panicked".to_owned())?
        })
    }

    pub(crate) fn decode(&self, framed: FramedPayload<'_>) -> Result<DecodedJson, DecodeError> {
        let (kind, json) = match self {
            Self::Avro(avro) => (format!("Avro {}", avro.name), avro.decode(framed.payload)?),
            Self::Protobuf(protobuf) => {
                let (message, json) = protobuf.decode(framed)?;
                (format!("Protobuf {}", message.full_name()), json)
            }
            Self::Json(schema) => ("JSON".to_owned(), schema.decode(framed.payload)?),
        };
        Ok(DecodedJson { schema: format!("{}, schema {}", one_line(&kind), framed.id), json })
    }
}
