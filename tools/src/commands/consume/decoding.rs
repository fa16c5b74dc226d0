//! Adds the JSON of records with schemas to fetched chunks.
//!
//! Only the nodes know the registry. So the command searches the offsets of a chunk if one of its records may name a
//! schema. A failure costs only the JSON: the record is printed raw, with the reason.

use tidelog_client::{Client, Record};
use tidelog_messages::protocol::{
    DecodedPart, FOUND_RECORDS_MAX, FoundRecord, RecordFilter, Search, SearchStart,
};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::Offset;
use tokio::sync::mpsc;

use super::format::Decodings;
use super::reading::Chunk;

/// Returns the same chunks, decoded.
pub(super) fn decoded(
    client: Client,
    uncommitted: bool,
    mut chunks: mpsc::Receiver<Chunk>,
) -> mpsc::Receiver<Chunk> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(Box::pin(async move {
        let mut has_schemas = true;
        while let Some(mut chunk) = chunks.recv().await {
            if has_schemas {
                has_schemas = Box::pin(decode(&client, uncommitted, &mut chunk)).await;
                chunk.decoded.values().for_each(Decodings::warn_once);
            }
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
    }));
    receiver
}

fn may_name_schema(record: &&Record) -> bool {
    record.key.iter().chain(&record.value).any(|bytes| bytes.first() == Some(&0))
        || record.headers.iter().any(|header| header.key.ends_with(b"_schema_id"))
}

/// Returns `false` if the cluster has no registry.
async fn decode(client: &Client, uncommitted: bool, chunk: &mut Chunk) -> bool {
    let named: Vec<Offset> =
        chunk.records.iter().filter(may_name_schema).map(|record| record.offset).collect();
    let (Some(mut next), Some(&last)) = (named.first().copied(), named.last()) else { return true };
    let mut search = Search {
        partition: Some(chunk.log.partition),
        filter: RecordFilter { uncommitted, ..RecordFilter::default() },
        start: SearchStart::Offset(next),
        ..Search::of(chunk.log.generation)
    };

    let message = loop {
        search.count = u32::try_from(last.get() - next.get() + 1).unwrap_or(u32::MAX).min(FOUND_RECORDS_MAX);
        let page = match client.search(&mut search).await {
            Ok(page) if page.has_schemas => page,
            Ok(_) => return false,
            Err(error) => break ErrorText::of(&error),
        };
        next = page.position.offsets().next().map_or(next, |(_, next)| next);
        for FoundRecord { record, key, value, .. } in page.records {
            chunk.decoded.insert(record.offset, Decodings { key, value });
        }

        if next > last || page.left == 0 {
            break page.unavailable.map_or_else(
                || ErrorText::plain("the nodes can no longer read it"),
                |missing| missing.reason,
            );
        }
    };

    for offset in named {
        let failed = || Decodings { key: None, value: Some(DecodedPart::Failed(message.clone())) };
        chunk.decoded.entry(offset).or_insert_with(failed);
    }
    true
}
