//! Turns the texts of an Avro schema and of its references into the types that the decoder walks.
//!
//! A schema may be hostile. It may also break the specification: writers accept forbidden defaults and names,
//! and their records must still be readable.
//!
//! 1. `prune` checks the limits, and removes everything that decoding does not need, such as defaults.
//! 2. The library parses all texts as the fields of one record. Each text comes after the texts that it refers
//!    to, so the library never follows a reference into an unparsed text. Thus the depth of a single text,
//!    which `serde_json` limits, bounds the recursion.
//! 3. `Types` replaces the names of types with indexes.

use std::collections::BTreeMap;
use std::sync::Once;

use apache_avro::schema::{DecimalSchema, InnerDecimalSchema, UuidSchema};
use apache_avro::{AvroResult, Schema, validator};
use serde_json::{Value, json};

use super::logical::{DAY_NS, MICROSECOND_NS, MILLISECOND_NS, Time};
use super::{Avro, Type};
use crate::error::at_most;
use crate::limits::{DEFINITIONS_MAX, NAME_BYTES_MAX};
use crate::registry::Source;

/// The attributes that decide how bytes are read and shown.
const NEEDED: [&str; 11] = [
    "type",
    "name",
    "namespace",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
    "logicalType",
    "precision",
    "scale",
];

impl Avro {
    pub(crate) fn compile(files: &[Source]) -> Result<Self, String> {
        AnyName::install();
        let mut fields = Vec::new();
        let mut definitions = 0;
        for file in files {
            let mut schema = serde_json::from_str(&file.text).map_err(|error| error.to_string())?;
            prune(&mut schema, 0, &mut definitions)?;
            fields.push(json!({"name": file.name, "type": schema}));
        }

        let all = Schema::parse(json!({"type": "record", "name": "(all files)", "fields": fields}));
        let mut types = Types::default();
        let mut last = None;
        if let Schema::Record(all) = all.map_err(|error| error.to_string())? {
            for file in &all.fields {
                last = Some(types.add(&file.schema)?);
            }
        }

        let (name, root) = last.ok_or("it has no text")?;
        Ok(Self { name, root, named: types.named })
    }
}

/// `copies` counts the records around `schema`, because the library keeps a copy of each.
fn prune(schema: &mut Value, copies: usize, definitions: &mut usize) -> Result<(), String> {
    match schema {
        Value::String(name) => at_most(name.len(), NAME_BYTES_MAX, "bytes in a name"),
        Value::Array(items) => items.iter_mut().try_for_each(|item| {
            *definitions += if item.is_object() { 0 } else { copies.max(1) };
            at_most(*definitions, DEFINITIONS_MAX, "definitions")?;
            prune(item, copies, definitions)
        }),
        Value::Object(attributes) => {
            // Only these types have logical types that the library knows.
            let base = attributes.get("type").and_then(Value::as_str);
            if !matches!(base, Some("int" | "long" | "bytes" | "fixed")) {
                attributes.remove("logicalType");
            }

            attributes.retain(|name, _| NEEDED.contains(&name.as_str()));
            let copies = copies + usize::from(attributes.contains_key("fields"));
            *definitions += copies.max(1);
            at_most(*definitions, DEFINITIONS_MAX, "definitions")?;
            attributes.values_mut().try_for_each(|value| prune(value, copies, definitions))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}

#[derive(Default)]
struct Types {
    named: Vec<Type>,
    indexes: BTreeMap<String, usize>,
}

impl Types {
    /// Returns the type, with the name that it has as the branch of a union.
    fn add(&mut self, schema: &Schema) -> Result<(String, Type), String> {
        let Some(name) = schema.name().map(|name| name.fullname(None)) else {
            return self.convert(schema).map(|(name, of)| (name.to_owned(), of));
        };
        if matches!(schema, Schema::Ref { .. }) {
            return Ok((name, self.convert(schema)?.1));
        }

        // A record can contain itself, so it gets its index first.
        let index = self.named.len();
        self.indexes.insert(name.clone(), index);
        self.named.push(Type::Null);
        let (_, of) = self.convert(schema)?;
        self.named.splice(index..=index, [of]);
        Ok((name, Type::Named(index)))
    }

    fn convert(&mut self, schema: &Schema) -> Result<(&'static str, Type), String> {
        Ok(match schema {
            Schema::Null => ("null", Type::Null),
            Schema::Boolean => ("boolean", Type::Boolean),
            Schema::Int => ("int", Type::Int),
            Schema::Long => ("long", Type::Long),
            Schema::Float => ("float", Type::Float),
            Schema::Double => ("double", Type::Double),
            Schema::String | Schema::Uuid(UuidSchema::String) => ("string", Type::String),
            Schema::Bytes => ("bytes", Type::Bytes(None)),
            Schema::Fixed(fixed) => ("fixed", Type::Bytes(Some(fixed.size))),
            Schema::Uuid(UuidSchema::Bytes) => ("bytes", Type::Uuid(None)),
            Schema::Uuid(UuidSchema::Fixed(fixed)) => ("fixed", Type::Uuid(Some(fixed.size))),
            Schema::Decimal(DecimalSchema { scale, inner: InnerDecimalSchema::Bytes, .. }) => {
                ("bytes", Type::Decimal { size: None, scale: *scale })
            }
            Schema::Decimal(DecimalSchema { scale, inner: InnerDecimalSchema::Fixed(fixed), .. }) => {
                ("fixed", Type::Decimal { size: Some(fixed.size), scale: *scale })
            }
            Schema::BigDecimal => ("bytes", Type::BigDecimal),
            Schema::Duration(_) => ("fixed", Type::Duration),
            Schema::Date => ("int", Type::Time(Time::Date, DAY_NS)),
            Schema::TimeMillis => ("int", Type::Time(Time::OfDay, MILLISECOND_NS)),
            Schema::TimeMicros => ("long", Type::Time(Time::OfDay, MICROSECOND_NS)),
            Schema::TimestampMillis => ("long", Type::Time(Time::Utc, MILLISECOND_NS)),
            Schema::TimestampMicros => ("long", Type::Time(Time::Utc, MICROSECOND_NS)),
            Schema::TimestampNanos => ("long", Type::Time(Time::Utc, 1)),
            Schema::LocalTimestampMillis => ("long", Type::Time(Time::Local, MILLISECOND_NS)),
            Schema::LocalTimestampMicros => ("long", Type::Time(Time::Local, MICROSECOND_NS)),
            Schema::LocalTimestampNanos => ("long", Type::Time(Time::Local, 1)),
            Schema::Enum(of) => ("enum", Type::Enum(of.symbols.clone())),
            Schema::Array(array) => ("array", Type::Array(Box::new(self.add(&array.items)?.1))),
            Schema::Map(map) => ("map", Type::Map(Box::new(self.add(&map.types)?.1))),
            Schema::Union(union) => ("union", self.union(union.variants())?),
            Schema::Record(record) => {
                let fields =
                    record.fields.iter().map(|field| Ok((field.name.clone(), self.add(&field.schema)?.1)));
                ("record", Type::Record(fields.collect::<Result<_, String>>()?))
            }
            Schema::Ref { name } => {
                let index = self.indexes.get(&name.fullname(None));
                ("name", Type::Named(*index.ok_or_else(|| format!("it does not define `{name}`"))?))
            }
        })
    }

    /// The JSON names the branch only if there are several besides `null`.
    fn union(&mut self, branches: &[Schema]) -> Result<Type, String> {
        let has_value = |branch: &&Schema| !matches!(branch, Schema::Null);
        let has_several = branches.iter().filter(has_value).count() > 1;
        let branches = branches.iter().map(|branch| {
            self.add(branch).map(|(name, of)| ((has_several && has_value(&branch)).then_some(name), of))
        });
        branches.collect::<Result<_, _>>().map(Type::Union)
    }
}

/// Lets the library accept every name, such as a namespace with `-`.
struct AnyName;

impl AnyName {
    /// The library has one set of rules for the process. Only this module uses it.
    fn install() {
        static INSTALLED: Once = Once::new();
        INSTALLED.call_once(|| {
            validator::set_schema_name_validator(Box::new(Self)).unwrap_or_default();
            validator::set_schema_namespace_validator(Box::new(Self)).unwrap_or_default();
            validator::set_record_field_name_validator(Box::new(Self)).unwrap_or_default();
            validator::set_enum_symbol_name_validator(Box::new(Self)).unwrap_or_default();
        });
    }
}

impl validator::SchemaNameValidator for AnyName {
    /// Returns where the name begins after its namespace.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}
