//! The part of JSON Schema that the API needs. One value describes a type in the document, and checks requests.
//!
//! The functions recurse along a schema, never along a value. So a request cannot make them go deep.

use serde_json::{Map, Value, json};

/// Characters of an unknown name that an error repeats.
const SHOWN_MAX: usize = 64;

/// The JSON values that are allowed in some place.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Schema {
    Boolean,
    /// A whole number from the first to the second.
    Integer(i64, u64),
    Text,
    /// One of these texts.
    Word(&'static [&'static str]),
    /// `null`, or such a value.
    Nullable(&'static Schema),
    List(&'static Schema),
    /// A list of exactly these values.
    Tuple(&'static [Schema]),
    /// An object with any names, and such values.
    Map(&'static Schema),
    Object(&'static [Field]),
    AnyOf(&'static [Schema]),
    /// Any object.
    Unspecified,
    /// A schema that the document has once, under this name.
    Named(&'static str, &'static Schema),
}

/// A field of an object, or a parameter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) schema: Schema,
    pub(crate) is_required: bool,
    pub(crate) about: &'static str,
}

pub(super) const fn field(name: &'static str, schema: Schema, about: &'static str) -> Field {
    Field { name, schema, is_required: true, about }
}

pub(super) const fn optional(name: &'static str, schema: Schema, about: &'static str) -> Field {
    Field { name, schema, is_required: false, about }
}

/// Who reads a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// It refuses unknown fields, because they are usually typing errors.
    Node,
    /// It must accept them, because later releases add fields.
    Client,
}

impl Schema {
    /// The value of a parameter with this text. [`Schema::check`] finds out whether it is valid.
    pub(super) fn parse(&self, text: &str) -> Value {
        let number =
            || text.parse::<u64>().map(Value::from).or_else(|_| text.parse::<i64>().map(Value::from)).ok();
        matches!(self, Self::Integer(..)).then(number).flatten().unwrap_or_else(|| text.into())
    }

    /// Checks a value, which must have no unknown field. The error names the `place` and what is expected there. It
    /// never repeats a value, which may be a password.
    pub(crate) fn check(&self, value: &Value, place: &str) -> Result<(), String> {
        let at = |step: &dyn std::fmt::Display| format!("{place}.{}", shown(&step.to_string()));
        let is_valid = match (self, value) {
            (Self::Named(_, schema), _) => return schema.check(value, place),
            (Self::Nullable(_), Value::Null)
            | (Self::Boolean, Value::Bool(_))
            | (Self::Text, Value::String(_))
            | (Self::Unspecified, Value::Object(_)) => true,
            (Self::Nullable(schema), _) => return schema.check(value, place),
            (Self::Integer(min, max), Value::Number(number)) => {
                number.as_i128().is_some_and(|number| (i128::from(*min)..=i128::from(*max)).contains(&number))
            }
            (Self::Word(words), Value::String(word)) => words.contains(&word.as_str()),
            (Self::AnyOf(schemas), _) => schemas.iter().any(|schema| schema.check(value, place).is_ok()),
            (Self::List(schema), Value::Array(items)) => {
                return items
                    .iter()
                    .enumerate()
                    .try_for_each(|(number, item)| schema.check(item, &at(&number)));
            }
            (Self::Tuple(schemas), Value::Array(items)) if schemas.len() == items.len() => {
                return schemas.iter().zip(items).try_for_each(|(schema, item)| schema.check(item, place));
            }
            (Self::Map(schema), Value::Object(items)) => {
                return items.iter().try_for_each(|(name, item)| schema.check(item, &at(name)));
            }
            (Self::Object(fields), Value::Object(items)) => {
                if let Some(unknown) =
                    items.keys().find(|name| fields.iter().all(|field| field.name != *name))
                {
                    let known: Vec<_> = fields.iter().map(|field| field.name).collect();
                    return Err(format!(
                        "`{}` is unknown; the names are [{}]",
                        at(unknown),
                        known.join(", ")
                    ));
                }
                return fields.iter().try_for_each(|field| match items.get(field.name) {
                    Some(item) => field.schema.check(item, &at(&field.name)),
                    None if field.is_required => Err(format!("`{}` is missing", at(&field.name))),
                    None => Ok(()),
                });
            }
            (_, _) => false,
        };
        if is_valid { Ok(()) } else { Err(format!("`{place}` must be {}", self.expected())) }
    }

    fn expected(&self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Integer(min, max) => format!("a whole number from {min} to {max}"),
            Self::Text => "a string".to_owned(),
            Self::Word(words) => format!("one of {}", words.join(", ")),
            Self::List(_) => "an array".to_owned(),
            Self::Tuple(schemas) => format!("an array of {} values", schemas.len()),
            Self::Map(_) | Self::Object(_) | Self::Unspecified => "an object".to_owned(),
            Self::AnyOf(schemas) => schemas.iter().map(Self::expected).collect::<Vec<_>>().join(", or "),
            Self::Nullable(schema) | Self::Named(_, schema) => schema.expected(),
        }
    }

    /// The same as JSON Schema. Adds the named schemas of answers to `named`, and refers to them.
    pub(super) fn to_json(self, reader: Reader, named: &mut Map<String, Value>) -> Value {
        let mut of = |schema: &Self| schema.to_json(reader, named);
        match self {
            Self::Boolean => json!({ "type": "boolean" }),
            Self::Integer(min, max) => json!({ "type": "integer", "minimum": min, "maximum": max }),
            Self::Text => json!({ "type": "string" }),
            Self::Word(words) => json!({ "type": "string", "enum": words }),
            Self::Nullable(schema) => json!({ "anyOf": [of(schema), { "type": "null" }] }),
            Self::List(schema) => json!({ "type": "array", "items": of(schema) }),
            Self::Tuple(schemas) => {
                let (count, items) = (schemas.len(), schemas.iter().map(of).collect::<Vec<_>>());
                json!({ "type": "array", "prefixItems": items, "minItems": count, "maxItems": count })
            }
            Self::Map(schema) => json!({ "type": "object", "additionalProperties": of(schema) }),
            Self::AnyOf(schemas) => json!({ "anyOf": schemas.iter().map(of).collect::<Vec<_>>() }),
            Self::Unspecified => json!({ "type": "object" }),
            Self::Object(fields) => {
                let described =
                    |field: &Field| (field.name.to_owned(), describe(of(&field.schema), field.about));
                let properties: Map<_, _> = fields.iter().map(described).collect();
                let required: Vec<_> =
                    fields.iter().filter(|field| field.is_required).map(|field| field.name).collect();
                let is_open = reader == Reader::Client;
                json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": is_open })
            }
            Self::Named(_, schema) if reader == Reader::Node => of(schema),
            Self::Named(name, schema) => {
                let schema = of(schema);
                named.insert(name.to_owned(), schema);
                json!({ "$ref": format!("#/components/schemas/{name}") })
            }
        }
    }
}

fn describe(mut schema: Value, about: &str) -> Value {
    if let Some(schema) = schema.as_object_mut().filter(|_| !about.is_empty()) {
        schema.insert("description".to_owned(), about.into());
    }
    schema
}

fn shown(name: &str) -> String {
    name.chars().take(SHOWN_MAX).collect()
}
