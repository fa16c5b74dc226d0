//! The JSON Schemas that `schemars` derives from types, and the check of a request against them.
//!
//! A request is checked before it is deserialized, because the errors of `serde` repeat values, which may be passwords.
//! The check knows only the keywords that our types produce. It recurses along the schema, which is finite. So a
//! request cannot make it go deep.

use std::ops::RangeInclusive;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value};

/// Characters of an unknown name that an error repeats.
const SHOWN_MAX: usize = 64;

/// Returns the schema of one type, or a reference to it.
pub(crate) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

pub(crate) const fn of<T: JsonSchema>() -> SchemaFn {
    SchemaGenerator::subschema_for::<T>
}

/// The settings for answers. They allow unknown fields, because later releases add some.
pub(crate) fn for_answers() -> SchemaSettings {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let settings = settings.with_transform(RecursiveTransform(add_bounds));
    settings.with_transform(RecursiveTransform(reword))
}

/// The schema of parameters or of a body. It refuses unknown fields, because they are usually typing errors.
pub(super) fn of_request(describe: SchemaFn) -> Value {
    strict(describe, for_answers().for_deserialize())
}

/// A schema for [`check`]: it has no references, and refuses unknown fields.
pub(crate) fn strict(describe: SchemaFn, mut settings: SchemaSettings) -> Value {
    settings.inline_subschemas = true;
    let mut generator = settings.with_transform(RecursiveTransform(refuse_unknown_fields)).into_generator();
    let mut schema = describe(&mut generator);
    generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    schema.to_value()
}

/// Adds the limits of a number's type, which `schemars` only names.
fn add_bounds(schema: &mut Schema) {
    let (min, max): (i64, Value) = match schema.get("format").and_then(Value::as_str) {
        Some("uint32") => (0, u32::MAX.into()),
        Some("uint64" | "uint") => (0, u64::MAX.into()),
        Some("int32") => (i32::MIN.into(), i32::MAX.into()),
        Some("int64") => (i64::MIN, i64::MAX.into()),
        _ => return,
    };
    schema.ensure_object().entry("minimum").or_insert(min.into());
    schema.ensure_object().entry("maximum").or_insert(max);
}

/// Words a comment of Rust for readers of JSON.
fn reword(schema: &mut Schema) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace("`None`", "null").replace("[`", "`").replace("`]", "`");
    }
}

fn refuse_unknown_fields(schema: &mut Schema) {
    if has_type(schema.as_value(), "object") {
        schema.ensure_object().entry("additionalProperties").or_insert(false.into());
    }
}

/// The value of the parameter `name` with this text. [`check`] finds out whether it is valid.
pub(super) fn parse(parameters: &Value, name: &str, text: &str) -> Value {
    let is = |kind| property(parameters, name).is_some_and(|schema| has_type(schema, kind));
    if is("array") {
        return Value::Array(vec![text.into()]);
    }
    if let (true, Ok(flag)) = (is("boolean"), text.parse()) {
        return Value::Bool(flag);
    }

    let number =
        || text.parse::<u64>().map(Value::from).or_else(|_| text.parse::<i64>().map(Value::from)).ok();
    is("integer").then(number).flatten().unwrap_or_else(|| text.into())
}

/// Checks a value against a [`strict`] schema. The error names the `place` and what is expected there. It never
/// repeats a value.
pub(crate) fn check(schema: &Value, value: &Value, place: &str) -> Result<(), String> {
    if schema == true {
        return Ok(());
    }
    if !fits(schema, value) {
        return Err(format!("`{place}` must be {}", expected(schema)));
    }
    match value {
        Value::Object(fields) => check_fields(schema, fields, place),
        Value::Array(items) => items.iter().enumerate().try_for_each(|(number, item)| {
            let schema = list(schema, "prefixItems").get(number).or_else(|| schema.get("items"));
            schema.map_or(Ok(()), |schema| check(schema, item, &format!("{place}.{number}")))
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}

fn check_fields(schema: &Value, fields: &Map<String, Value>, place: &str) -> Result<(), String> {
    let at = |name: &str| format!("{place}.{}", name.chars().take(SHOWN_MAX).collect::<String>());
    let schema_of = |name: &str| property(schema, name).or_else(|| schema.get("additionalProperties"));
    if let Some(unknown) = fields.keys().find(|name| schema_of(name).is_some_and(|schema| schema == false)) {
        let known: Vec<_> = properties(schema).map(|(name, _)| name.as_str()).collect();
        return Err(format!("`{}` is unknown; the names are [{}]", at(unknown), known.join(", ")));
    }
    if let Some(missing) = texts(schema, "required").find(|name| !fields.contains_key(*name)) {
        return Err(format!("`{}` is missing", at(missing)));
    }

    fields.iter().try_for_each(|(name, field)| {
        schema_of(name).map_or(Ok(()), |schema| check(schema, field, &at(name)))
    })
}

/// Whether the value itself fits, whatever its items and fields are.
fn fits(schema: &Value, value: &Value) -> bool {
    if let Some(Value::Array(alternatives)) = schema.get("anyOf").or_else(|| schema.get("oneOf")) {
        return alternatives.iter().any(|schema| check(schema, value, "").is_ok());
    }

    let words = list(schema, "enum");
    let tuple = list(schema, "prefixItems");
    let is_allowed =
        (words.is_empty() || words.contains(value)) && schema.get("const").is_none_or(|only| only == value);
    is_allowed
        && match value {
            Value::Null => has_type(schema, "null"),
            Value::Bool(_) => has_type(schema, "boolean"),
            Value::Number(number) => {
                has_type(schema, "integer")
                    && number.as_i128().is_some_and(|number| bounds(schema).contains(&number))
            }
            Value::String(_) => has_type(schema, "string"),
            Value::Array(items) => {
                has_type(schema, "array") && (tuple.is_empty() || tuple.len() == items.len())
            }
            Value::Object(_) => has_type(schema, "object"),
        }
}

fn expected(schema: &Value) -> String {
    match types(schema).next() {
        _ if schema.get("enum").is_some() => {
            format!("one of {}", Vec::from_iter(texts(schema, "enum")).join(", "))
        }
        Some("integer") => {
            format!("a whole number from {} to {}", bounds(schema).start(), bounds(schema).end())
        }
        Some("boolean") => "true or false".to_owned(),
        Some("string") => "a string".to_owned(),
        Some("array") => "an array".to_owned(),
        Some("object") => "an object".to_owned(),
        _ => "as /openapi.json describes it".to_owned(),
    }
}

fn bounds(schema: &Value) -> RangeInclusive<i128> {
    let bound = |keyword: &str| schema.get(keyword)?.as_number()?.as_i128();
    bound("minimum").unwrap_or(i128::MIN)..=bound("maximum").unwrap_or(i128::MAX)
}

/// The type of a schema, followed by `null` if that is allowed too.
pub(super) fn types(schema: &Value) -> impl Iterator<Item = &str> {
    schema.get("type").and_then(Value::as_str).into_iter().chain(texts(schema, "type"))
}

fn has_type(schema: &Value, name: &str) -> bool {
    types(schema).any(|found| found == name)
}

pub(super) fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema.get("properties").and_then(Value::as_object).into_iter().flatten()
}

fn property<'a>(schema: &'a Value, name: &str) -> Option<&'a Value> {
    schema.get("properties")?.get(name)
}

pub(super) fn texts<'a>(schema: &'a Value, keyword: &'static str) -> impl Iterator<Item = &'a str> {
    list(schema, keyword).iter().filter_map(Value::as_str)
}

fn list<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    schema.get(keyword).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}
