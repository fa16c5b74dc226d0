//! Fetches the text of a schema from the registry, with the texts of all schemas that it refers to.
//!
//! References may form a cycle, and the registry may be slow. So each reference is fetched only once, and all
//! requests for a schema share one deadline.

use std::time::Duration;

use serde::Deserialize;

use crate::error::{SchemaError, at_most, one_line};
use crate::framing::SchemaId;
use crate::json_schema::JsonSchema;
use crate::limits::{LOOKUP_TIME_MAX, NAME_BYTES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};

/// A registry with the HTTP API of Confluent's, and a clock.
pub trait Registry: Send + Sync {
    /// Gets `path`, such as `/schemas/ids/1`. Fails with the reason if no answer is complete `within` this time.
    fn get(&self, path: &str, within: Duration) -> impl Future<Output = Result<Answer, String>> + Send;

    /// The time of a monotonic clock.
    fn now(&self) -> Duration;
}

/// An answer of the registry.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// Reading may stop once it has more than [`ANSWER_BYTES_MAX`](crate::ANSWER_BYTES_MAX).
    pub body: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Avro,
    Protobuf,
    Json,
}

/// All texts of a schema.
pub(crate) struct Sources {
    pub(crate) format: Format,
    /// Each follows its references, so the schema itself is the last.
    pub(crate) files: Vec<Source>,
    pub(crate) bytes: usize,
}

pub(crate) struct Source {
    /// The name by which others refer to it. Empty for the schema itself.
    pub(crate) name: String,
    pub(crate) text: String,
}

pub(crate) enum FetchError {
    /// The registry does not answer, so other lookups would fail too.
    Outage(String),
    /// Concerns only this schema.
    Schema(SchemaError),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RegisteredSchema {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize, PartialEq)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

impl Reference {
    /// A subject is often the path of a file. It must stay one segment of the URL.
    fn path(&self) -> String {
        let escape = |byte: u8| match byte {
            b'-' | b'.' | b'_' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        format!(
            "/subjects/{}/versions/{}",
            self.subject.bytes().map(escape).collect::<String>(),
            self.version
        )
    }
}

pub(crate) async fn fetch(registry: &impl Registry, id: SchemaId) -> Result<Sources, FetchError> {
    let deadline = registry.now().saturating_add(LOOKUP_TIME_MAX);
    let path = match id {
        SchemaId::Number(_) => format!("/schemas/ids/{id}"),
        SchemaId::Guid(_) => format!("/schemas/guids/{id}"),
    };
    let answer = registry.get(&path, LOOKUP_TIME_MAX).await;
    let answer = answer.map_err(|reason| FetchError::Outage(one_line(&reason)))?;
    let root = parse(id, &answer).and_then(|root| root.ok_or(SchemaError::Unknown(id)));

    with_references(registry, id, root.map_err(FetchError::Schema)?, deadline)
        .await
        .map_err(FetchError::Schema)
}

async fn with_references(
    registry: &impl Registry,
    id: SchemaId,
    root: RegisteredSchema,
    deadline: Duration,
) -> Result<Sources, SchemaError> {
    let unusable = |reason: String| SchemaError::Unusable(id, one_line(&reason));
    let format = match root.schema_type.as_deref() {
        None | Some("AVRO") => Format::Avro,
        Some("PROTOBUF") => Format::Protobuf,
        Some("JSON") => return Ok(JsonSchema::sources(root.schema)),
        Some(other) => return Err(unusable(format!("its type is {other}, not AVRO, PROTOBUF or JSON"))),
    };

    let mut sources = Sources { format, files: Vec::new(), bytes: root.schema.len() };
    let mut open = vec![(String::new(), root)];
    let mut fetched = Vec::<Reference>::new();
    while let Some((name, mut file)) = open.pop() {
        at_most(sources.bytes, SCHEMA_BYTES_MAX, "bytes").map_err(unusable)?;
        let Some(reference) = file.references.as_mut().and_then(Vec::pop) else {
            sources.files.push(Source { name, text: file.schema });
            continue;
        };
        open.push((name, file));

        let name = reference.name.clone();
        if open.iter().any(|(other, _)| *other == name) {
            return Err(unusable(format!("its reference `{name}` refers to itself")));
        }

        match fetched.iter().find(|known| known.name == name) {
            // Avro has no field numbers, so the wrong version could give wrong values without an error.
            Some(known) if *known != reference && format == Format::Avro => {
                return Err(unusable(format!("it refers to two versions of `{name}`")));
            }
            Some(_) => continue,
            None => at_most(fetched.len() + 1, REFERENCES_MAX, "references").map_err(unusable)?,
        }

        let path = reference.path();
        let answer = registry.get(&path, deadline.saturating_sub(registry.now())).await;
        let answer =
            answer.map_err(|reason| SchemaError::Unavailable(id, one_line(&format!("{path}: {reason}"))))?;
        let file = parse(id, &answer)?
            .ok_or_else(|| unusable(format!("the registry lacks its reference {path}")))?;
        sources.bytes += file.schema.len();
        open.push((name, file));
        fetched.push(reference);
    }
    Ok(sources)
}

/// Returns `None` if the registry has no such schema. No error quotes the body, which is not meant for readers.
fn parse(id: SchemaId, answer: &Answer) -> Result<Option<RegisteredSchema>, SchemaError> {
    let unavailable = |reason| SchemaError::Unavailable(id, reason);
    let unusable = |reason| SchemaError::Unusable(id, reason);
    match answer.status {
        200 => at_most(answer.body.len(), crate::ANSWER_BYTES_MAX, "bytes").map_err(unusable)?,
        404 => return Ok(None),
        status @ (401 | 403) => {
            return Err(unavailable(format!("it refuses the login with status {status}")));
        }
        status => return Err(unavailable(format!("it answers with status {status}"))),
    }

    let file: RegisteredSchema = serde_json::from_slice(&answer.body)
        .map_err(|_| unavailable("its answer is not JSON with the field `schema`".to_owned()))?;
    for (count, Reference { name, subject, .. }) in (1..).zip(file.references.iter().flatten()) {
        at_most(count, REFERENCES_MAX, "references").map_err(unusable)?;
        at_most(name.len().max(subject.len()), NAME_BYTES_MAX, "bytes in a name").map_err(unusable)?;
    }
    Ok(Some(file))
}
