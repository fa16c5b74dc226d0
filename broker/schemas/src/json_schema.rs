//! Checks the structure of a record against its JSON Schema: types, properties, items, choices and ranges.
//!
//! The check covers only a part of JSON Schema, but must never refuse a valid record. A skipped keyword makes
//! its subschema accept more values, and that must never make the whole schema accept fewer. So the check also
//! skips the keywords that could invert a result, and treats `oneOf` like `anyOf`. It accepts everything beyond
//! its limits of size, depth and work.
//!
//! For example, it skips `pattern`. So it must also skip `not`: otherwise `{"not": {"pattern": "^a"}}` would
//! refuse every string.

use std::fmt::Display;

use serde_json::{Map, Value};

use crate::error::{DecodeError, mismatch};
use crate::json;
use crate::limits::{CHECK_DEPTH_MAX, CHECKED_VALUES_MAX, SCHEMA_BYTES_MAX, json_bytes_max};
use crate::registry::{Format, Source, Sources};

/// What a value adds to the size of a schema in the cache. A tree needs far more memory than its text.
const VALUE_BYTES: usize = 32;

#[derive(Debug)]
pub(crate) struct JsonSchema {
    root: Value,
    /// An inner schema with an id changes the meaning of `#` in a `$ref`.
    has_inner_ids: bool,
}

impl JsonSchema {
    /// Has no file if the text exceeds a limit. JSON is readable without its schema.
    pub(crate) fn sources(text: String) -> Sources {
        let values = values_in(&text);
        let mut sources = Sources { format: Format::Json, files: Vec::new(), bytes: 0 };
        if text.len() <= SCHEMA_BYTES_MAX && values <= CHECKED_VALUES_MAX {
            sources.bytes = text.len() + values * VALUE_BYTES;
            sources.files.push(Source { name: String::new(), text });
        }
        sources
    }

    pub(crate) fn compile(files: &[Source]) -> Result<Self, String> {
        let text = files.last().map_or("true", |file| &file.text);
        let root = serde_json::from_str(text).map_err(|error| error.to_string())?;
        Ok(Self { has_inner_ids: has_inner_ids(&root), root })
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, DecodeError> {
        let json = json::decode(payload)?;
        if values_in(&json) <= CHECKED_VALUES_MAX
            && let Ok(value) = serde_json::from_str::<Value>(&json)
        {
            let mut check = Check { schema: self, work_left: json_bytes_max(payload.len()), depth: 0 };
            check.value(&self.root, &value).map_err(|Violation { path, keyword, rule }| {
                let path: String = path.iter().rev().flat_map(|step| [".", step.as_str()]).collect();
                mismatch(format_args!("`${path}` {}", complaint(keyword, rule)))
            })?;
        }
        Ok(json)
    }
}

/// At least the number of inner values in a text of JSON.
fn values_in(text: &str) -> usize {
    text.bytes().filter(|byte| matches!(byte, b'{' | b'[' | b',')).count()
}

/// `serde_json` has limited the depth.
fn has_inner_ids(schema: &Value) -> bool {
    let members = schema.as_object().into_iter().flat_map(Map::values);
    members.chain(schema.as_array().into_iter().flatten()).any(|inner| {
        let mut ids = ["$id", "id"].into_iter().filter_map(|name| inner.get(name)?.as_str());
        ids.any(|id| !id.starts_with('#')) || has_inner_ids(inner)
    })
}

/// Quotes no subschemas, which can be long.
fn complaint(keyword: &str, rule: &Value) -> String {
    match (keyword, rule) {
        ("", _) => "is not allowed".to_owned(),
        (_, Value::Array(_) | Value::Object(_)) => format!("breaks the rule `{keyword}`"),
        _ => format!("breaks the rule `{keyword}`: {rule}"),
    }
}

/// The first rule that a record breaks.
struct Violation<'a> {
    /// The names and indexes that lead to the value, the innermost first.
    path: Vec<String>,
    /// Empty for the schema `false`.
    keyword: &'a str,
    rule: &'a Value,
}

type CheckResult<'a> = Result<(), Violation<'a>>;

const fn require<'a>(holds: bool, keyword: &'a str, rule: &'a Value) -> CheckResult<'a> {
    if holds { Ok(()) } else { Err(Violation { path: Vec::new(), keyword, rule }) }
}

struct Check<'a> {
    schema: &'a JsonSchema,
    /// Counts the visited values, and the bytes of their strings.
    work_left: usize,
    depth: usize,
}

impl<'a> Check<'a> {
    /// Counts the work for `text`. Once that is used up, every rule holds.
    fn is_spent(&mut self, text: Option<&str>) -> bool {
        self.work_left = self.work_left.saturating_sub(1 + text.map_or(0, str::len));
        self.work_left == 0
    }

    fn value(&mut self, schema: &'a Value, value: &Value) -> CheckResult<'a> {
        let reference = schema.get("$ref").and_then(Value::as_str);
        // Some validators know this keyword of OpenAPI.
        let is_nullable = value.is_null() && schema.get("nullable") == Some(&Value::Bool(true));
        if self.is_spent(reference) || self.depth == CHECK_DEPTH_MAX || is_nullable {
            return Ok(());
        }

        let Value::Object(rules) = schema else {
            return require(schema.as_bool() != Some(false), "", schema);
        };
        self.depth += 1;

        let checked = match reference {
            // Up to draft 7, the keywords beside it do not count.
            Some(reference) => self.resolve(reference).map_or(Ok(()), |schema| self.value(schema, value)),
            None => rules.iter().try_for_each(|(keyword, rule)| self.rule(schema, keyword, rule, value)),
        };
        self.depth -= 1;
        checked
    }

    fn resolve(&self, reference: &str) -> Option<&'a Value> {
        self.schema.root.pointer(reference.strip_prefix('#').filter(|_| !self.schema.has_inner_ids)?)
    }

    fn inner(&mut self, step: impl Display, schema: &'a Value, value: &Value) -> CheckResult<'a> {
        self.value(schema, value).map_err(|mut broken| {
            broken.path.push(step.to_string());
            broken
        })
    }

    fn rule(&mut self, schema: &Value, keyword: &'a str, rule: &'a Value, value: &Value) -> CheckResult<'a> {
        if self.is_spent(None) {
            return Ok(());
        }

        let holds = match (keyword, rule, value) {
            ("type", Value::Array(names), _) => {
                names.iter().any(|name| self.is_spent(None) || has_type(value, name))
            }
            ("type", name, _) => has_type(value, name),
            ("const", _, _) => self.may_equal(rule, value),
            ("enum", Value::Array(choices), _) => choices.iter().any(|choice| self.may_equal(choice, value)),
            ("minimum", Value::Number(min), Value::Number(number)) => number.as_f64() >= min.as_f64(),
            ("maximum", Value::Number(max), Value::Number(number)) => number.as_f64() <= max.as_f64(),
            ("anyOf" | "oneOf", Value::Array(choices), _) => {
                choices.iter().any(|one| self.value(one, value).is_ok())
            }
            ("allOf", Value::Array(all), _) => return all.iter().try_for_each(|one| self.value(one, value)),
            ("items", _, Value::Array(items)) if schema.get("prefixItems").is_none() => {
                return items.iter().enumerate().try_for_each(|(index, item)| self.inner(index, rule, item));
            }
            ("required", Value::Array(names), Value::Object(members)) => {
                return names.iter().try_for_each(|name| {
                    let text = name.as_str();
                    require(
                        self.is_spent(text) || text.is_none_or(|text| members.contains_key(text)),
                        keyword,
                        name,
                    )
                });
            }
            ("properties", _, Value::Object(members)) => return self.members(members, |name| rule.get(name)),
            ("additionalProperties", _, Value::Object(members))
                if schema.get("patternProperties").is_none() =>
            {
                let known = schema.get("properties");
                return self.members(members, |name| {
                    known.and_then(|known| known.get(name)).is_none().then_some(rule)
                });
            }
            _ => true,
        };
        require(holds, keyword, rule)
    }

    fn members(
        &mut self,
        members: &Map<String, Value>,
        schema_of: impl Fn(&str) -> Option<&'a Value>,
    ) -> CheckResult<'a> {
        for (name, member) in members {
            if self.is_spent(Some(name)) {
                break;
            }
            schema_of(name).map_or(Ok(()), |schema| self.inner(name, schema, member))?;
        }
        Ok(())
    }

    fn may_equal(&mut self, choice: &Value, value: &Value) -> bool {
        match (choice, value) {
            _ if self.is_spent(choice.as_str()) => true,
            (Value::Number(one), Value::Number(other)) => one.as_f64() == other.as_f64(),
            (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => true,
            _ => choice == value,
        }
    }
}

fn has_type(value: &Value, name: &Value) -> bool {
    match name.as_str() {
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        Some("number") => value.is_number(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => true,
    }
}
