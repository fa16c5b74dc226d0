//! The routes that append: a raw body, one record as JSON, and a batch. They only translate their requests.
//!
//! Not here: partitions, quotas and idempotency keys ([`tidelog_broker::Broker::append_records`]).

mod batch;
mod if_match;

use std::borrow::Cow;

use axum::Json;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_broker::{AppendedRecords, ChannelAppend, NewRecord};
use tidelog_wire::ids::{Generation, Offset, Partition};

use super::Call;
use super::requests::{ChannelPath, Encoding, HeaderBody, RecordBody};
use crate::operations;
use crate::problem::Problem;
pub(super) use batch::BatchBody;
use if_match::{IF_MATCH, IfMatch};

const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
const KEY_BYTES_MAX: usize = 255;

pub(super) const HEADERS: &[(&str, &str)] = &[
    (
        IDEMPOTENCY_KEY,
        "1 to 255 bytes, such as a UUID. For 10 minutes, a repetition stores no record twice and gets the same offsets.",
    ),
    (
        IF_MATCH,
        "The offset at which the partition must end, in quotes: `\"END\"`, or `\"GENERATION:END\"`. Otherwise nothing is stored.",
    ),
];

#[derive(Deserialize, JsonSchema)]
pub(super) struct RawQuery {
    /// Name of the channel.
    channel: String,
    /// The request fails if the channel has another generation.
    generation: Option<Generation>,
    /// Default: by the key, as Kafka's clients do it, or any without one.
    partition: Option<Partition>,
    /// The key of the record, as text.
    key: Option<String>,
    /// Instead of key, for any bytes.
    key_base64: Option<String>,
    /// A header of the record, as `NAME=VALUE`. Repeat the parameter for further ones.
    #[serde(default)]
    header: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct BatchQuery {
    /// Name of the channel.
    channel: String,
    /// The request fails if the channel has another generation.
    generation: Option<Generation>,
}

/// Where a record is.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Appended")]
pub(super) struct AppendedRecord {
    partition: Partition,
    offset: Offset,
    generation: Generation,
    /// Whether an earlier request with this idempotency key has stored it.
    duplicate: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct AppendedBatch {
    generation: Generation,
    /// Whether earlier requests with this idempotency key have stored all records.
    duplicate: bool,
    /// In the order of the request.
    records: Vec<AppendedPlace>,
}

#[derive(Serialize, JsonSchema)]
struct AppendedPlace {
    partition: Partition,
    offset: Offset,
}

pub(super) async fn append_raw(call: Call) -> Result<Response, Problem> {
    let RawQuery { channel, generation, partition, key, key_base64, header } = call.parameters()?;
    // The decoder of queries replaces such bytes.
    if key.iter().chain(&header).any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
        return Err(Problem::malformed(
            "`key` and `header` must be UTF-8: use `key_base64`, or send a batch",
        ));
    }

    let key = match (key, key_base64) {
        (key, None) => decoded(key, Encoding::Text, "key")?,
        (None, key) => decoded(key, Encoding::Base64, "key")?,
        (Some(_), Some(_)) => return Err(Problem::malformed("it has both `key` and `key_base64`")),
    };
    let mut record =
        NewRecord { partition, key, value: Some(Cow::Borrowed(&call.bytes)), ..NewRecord::default() };

    for text in &header {
        let (name, value) =
            text.split_once('=').ok_or_else(|| Problem::malformed("a `header` must be `NAME=VALUE`"))?;
        record.headers.push((name.as_bytes().into(), Some(value.as_bytes().into())));
    }

    let appended = append(&call, &channel, generation, &[record]).await?;
    single(&appended)
}

pub(super) async fn produce(mut call: Call) -> Result<Response, Problem> {
    let ChannelPath { channel } = call.parameters()?;
    // The tree of values is freed before the request waits.
    let RecordBody { generation, partition, encoding, key, value, headers } = super::read(&call.body.take())?;
    let key = decoded(key, encoding, "key")?;
    let value = decoded(value, encoding, "value")?;
    let mut record = NewRecord { partition, key, value, ..NewRecord::default() };
    for HeaderBody { name, value } in headers {
        record.headers.push((name.into_bytes().into(), decoded(value, encoding, "value")?));
    }
    single(&append(&call, &channel, generation, &[record]).await?)
}

pub(super) async fn append_batch(call: Call) -> Result<Response, Problem> {
    let BatchQuery { channel, generation } = call.parameters()?;
    let records = batch::parse(&call.bytes).map_err(Problem::malformed)?;
    let AppendedRecords { generation, places, duplicate } =
        append(&call, &channel, generation, &records).await?;
    let records = places.into_iter().map(|(partition, offset)| AppendedPlace { partition, offset }).collect();
    Ok((StatusCode::CREATED, Json(AppendedBatch { generation, duplicate, records })).into_response())
}

async fn append(
    call: &Call,
    channel: &str,
    generation: Option<Generation>,
    records: &[NewRecord<'_>],
) -> Result<AppendedRecords, Problem> {
    let keys: Vec<&[u8]> = call.headers.get_all(IDEMPOTENCY_KEY).iter().map(HeaderValue::as_bytes).collect();
    let idempotency_key = match *keys {
        [] => None,
        [key] if (1..=KEY_BYTES_MAX).contains(&key.len()) => Some(key),
        _ => {
            return Err(Problem::malformed(format!(
                "it may have one `{IDEMPOTENCY_KEY}`, of 1 to {KEY_BYTES_MAX} bytes"
            )));
        }
    };

    if call.headers.get("content-encoding").is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::malformed("it has a `Content-Encoding`, but the node decompresses no body"));
    }

    let IfMatch { generation, expected_end } = IfMatch::read(&call.headers, generation)?;
    let append = ChannelAppend { channel, generation, idempotency_key, expected_end, records };
    operations::append(&call.caller, append).await
}

fn single(appended: &AppendedRecords) -> Result<Response, Problem> {
    let AppendedRecords { generation, duplicate, .. } = *appended;
    let &(partition, offset) = appended.places.first().ok_or_else(Problem::unexpected)?;
    Ok((StatusCode::CREATED, Json(AppendedRecord { partition, offset, generation, duplicate }))
        .into_response())
}

fn decoded(
    text: Option<String>,
    encoding: Encoding,
    what: &str,
) -> Result<Option<Cow<'static, [u8]>>, Problem> {
    let decode = |text: String| match encoding {
        Encoding::Text => Ok(text.into_bytes()),
        Encoding::Base64 => STANDARD
            .decode(text)
            .map_err(|error| Problem::malformed(format!("a {what} is not base64: {error}"))),
    };
    Ok(text.map(decode).transpose()?.map(Cow::Owned))
}
