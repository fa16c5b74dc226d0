//! Some clients, such as HTTP clients, know neither batches nor leaders. They send records for a whole
//! channel to any node, and may repeat the request with an *idempotency key*: a text that they choose, by
//! which the logs recognize the repetition. This node does the rest:
//!
//! 1. It builds one batch for each partition that gets records.
//! 2. If the request has several batches, reserves a key in step 3, or asks for a delayed delivery, the node
//!    first checks all batches against the settings of the channel. So if one record is invalid, no record is
//!    stored, and the idempotency key stays free.
//! 3. Partition 0 reserves the idempotency key, because it is the only partition that the channel has always
//!    had. It refuses a request that has this key and different records. It answers with the number of
//!    partitions at the first attempt, so that all attempts form the same batches. If the channel has one
//!    partition, the append itself reserves the key.
//! 4. The leaders append the batches. Each log accepts one batch for a key, so a retry adds exactly the
//!    missing batches.
//!
//! This node's copy of the catalogue (the replicated list of channels) may be old. So the node catches up and
//! tries again, before it says that something does not exist.
//!
//! Not here: the way to the leaders (`super::relay`), and the table of keys (`tidelog_state::logs`).

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{AppendedPart, ErrorCode, ErrorReply, IdempotencyKey, Retry};
use tidelog_state::machine::Catalogue;
use tidelog_tls::scram::ScramHash;
use tidelog_wire::batch::{Codec, HEADER_BYTES};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{BATCH_BYTES_CAP, RECORD_BYTES_MIN};
use tidelog_wire::murmur2::partition_of;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, DELIVER_AT, PushOutcome};
use xxhash_rust::xxh3::Xxh3;

use super::Records;
use super::batches::validated;
use super::relay::{Part, PartResult, Terms};
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::place;

/// Most records of one [`ChannelAppend`].
pub const APPENDED_RECORDS_MAX: usize = 10_000;
/// Most partitions that an error lists.
const LISTED_MAX: usize = 64;

/// The name and the value of a record's header.
pub type NewHeader<'a> = (Cow<'a, [u8]>, Option<Cow<'a, [u8]>>);

/// A record to append.
#[derive(Clone, Debug, Default)]
pub struct NewRecord<'a> {
    /// `None`: by the key, as Kafka's clients choose it. The records of a request without a key share one partition.
    pub partition: Option<Partition>,
    /// `None`: the time of the cluster.
    pub time: Option<TimestampMs>,
    /// Its key.
    pub key: Option<Cow<'a, [u8]>>,
    /// `None` is a tombstone.
    pub value: Option<Cow<'a, [u8]>>,
    /// Its headers.
    pub headers: Vec<NewHeader<'a>>,
}

/// Records for one channel.
#[derive(Clone, Copy, Debug)]
pub struct ChannelAppend<'a> {
    /// The name of the channel.
    pub channel: &'a str,
    /// `None`: the current generation.
    pub generation: Option<Generation>,
    /// With it, a repetition within [`IDEMPOTENCY_WINDOW`](tidelog_state::logs::IDEMPOTENCY_WINDOW) stores no record twice.
    pub idempotency_key: Option<&'a [u8]>,
    /// With it, the records are stored only if their partition ends at this offset. All of them must name the same partition,
    /// unless the channel has only one. Set `generation` too, because a channel that is created again continues the offsets.
    pub expected_end: Option<Offset>,
    /// 1 to [`APPENDED_RECORDS_MAX`] records.
    pub records: &'a [NewRecord<'a>],
}

/// Where a majority has stored the records of a [`ChannelAppend`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendedRecords {
    /// The generation of the channel.
    pub generation: Generation,
    /// The place of each record, in the order of the request.
    pub places: Vec<(Partition, Offset)>,
    /// Whether earlier attempts had stored all of them.
    pub duplicate: bool,
}

/// The records of a request as batches.
struct RequestBatches {
    /// Ascending by partition.
    parts: Vec<Part>,
    /// The partition of each record, and its number in that batch.
    places: Vec<(Partition, u32)>,
}

impl<'a> NewRecord<'a> {
    /// A record with a key and a value.
    #[must_use]
    pub fn of(key: &'a [u8], value: &'a [u8]) -> Self {
        Self { key: Some(key.into()), value: Some(value.into()), ..Self::default() }
    }

    /// Key and value, then the name and the value of each header.
    fn fields(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let headers = self.headers.iter().flat_map(|(name, value)| [Some(&**name), value.as_deref()]);
        [self.key.as_deref(), self.value.as_deref()].into_iter().chain(headers)
    }
}

impl<'a> ChannelAppend<'a> {
    /// Records for the current generation of `channel`, without an idempotency key or a condition.
    #[must_use]
    pub const fn of(channel: &'a str, records: &'a [NewRecord<'a>]) -> Self {
        Self { channel, generation: None, idempotency_key: None, expected_end: None, records }
    }

    /// About the size of the records as one batch.
    pub(crate) fn bytes(&self) -> usize {
        let fields = self.records.iter().flat_map(NewRecord::fields);
        let bytes: usize = fields.map(|field| 1 + field.map_or(0, <[u8]>::len)).sum();
        HEADER_BYTES + self.records.len() * RECORD_BYTES_MIN + bytes
    }

    /// A condition is about one partition. A key would not do, because it moves when the channel gets more partitions.
    fn check_one_partition(&self, partitions: u32) -> Result<(), BrokerError> {
        let first = self.records.first().and_then(|record| record.partition);
        let is_one = first.is_some() && self.records.iter().all(|record| record.partition == first);
        if self.expected_end.is_none() || partitions == 1 || is_one {
            return Ok(());
        }

        Err(BrokerError::InvalidCondition {
            reason: format!(
                "the channel has {partitions} partitions, and the records do not all name the same one"
            ),
            next: "set `partition` for each record",
        })
    }

    /// The hashes never change, because a node of another release may get the repetition.
    fn key(&self, partitions: u32) -> Option<IdempotencyKey> {
        let id = *ScramHash::Sha256.digest(self.idempotency_key?).first_chunk()?;
        let mut content = Xxh3::new();
        let mut add = |field: Option<&[u8]>| {
            content.update(&field.map_or(u64::MAX, |bytes| wide(bytes.len())).to_le_bytes());
            content.update(field.unwrap_or_default());
        };

        for record in self.records {
            add(record.partition.map(|own| own.get().to_le_bytes()).as_ref().map(<[u8; 4]>::as_slice));
            add(record.time.map(|own| own.get().to_le_bytes()).as_ref().map(<[u8; 8]>::as_slice));
            add(Some(&wide(record.headers.len()).to_le_bytes()));
            record.fields().for_each(&mut add);
        }
        Some(IdempotencyKey { id, content: content.digest(), partitions })
    }

    /// Distributes the records over so many `partitions`. `spare_key` decides for those without a key.
    fn batched(
        &self,
        partitions: u32,
        spare_key: &[u8],
        now: TimestampMs,
    ) -> Result<RequestBatches, BrokerError> {
        let limits = BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, ..BuilderLimits::default() };
        let mut builders = BTreeMap::new();
        let mut places = Vec::with_capacity(self.records.len());
        let spare = partition_of(spare_key, partitions);
        let mut headers = Vec::new();

        for (number, record) in self.records.iter().enumerate() {
            let key = record.key.as_deref();
            let partition =
                record.partition.or_else(|| key.map(|key| partition_of(key, partitions))).unwrap_or(spare);
            let builder = builders.entry(partition).or_insert_with(|| BatchBuilder::new(Codec::None, limits));
            places.push((partition, builder.count()));
            headers.clear();
            headers.extend(record.headers.iter().map(|(name, value)| (&**name, value.as_deref())));

            let pushed = builder.push(record.time.unwrap_or(now), key, record.value.as_deref(), &headers);
            if pushed.map_err(|error| invalid_request!("record {number}: {error}"))? == PushOutcome::Full {
                return Err(invalid_request!(
                    "record {number} does not fit into the batch for partition {partition}"
                ));
            }
        }

        let part = |(partition, builder): (Partition, BatchBuilder)| {
            Ok((partition, builder.build(None).map_err(|error| invalid_request!("{error}"))?.into_bytes()))
        };
        Ok(RequestBatches {
            parts: builders.into_iter().map(part).collect::<Result<_, BrokerError>>()?,
            places,
        })
    }
}

impl Records<'_> {
    /// As [`Broker::append_records`](crate::Broker::append_records), without a quota.
    pub(crate) async fn append_to_channel(
        self,
        append: ChannelAppend<'_>,
    ) -> Result<AppendedRecords, ErrorReply> {
        match self.attempt_append(append).await {
            Err(ErrorReply {
                code: ErrorCode::UnknownChannel | ErrorCode::GenerationMismatch { .. },
                ..
            }) => {}
            result => return result,
        }
        if !self.context.catch_up_catalogue().await {
            return Err(not_ready!("the list of channels on node {}", self.context.node()).reply());
        }
        self.attempt_append(append).await
    }

    async fn attempt_append(self, append: ChannelAppend<'_>) -> Result<AppendedRecords, ErrorReply> {
        let reply = |error: BrokerError| error.reply();
        let catalogue = self.context.open().map_err(reply)?.catalogue();
        let (generation, partitions) = self.check_append(&catalogue, append).map_err(reply)?;
        let mut key = append.key(partitions);

        // Without a random number, the records are only spread badly.
        let random = || self.context.effects().random.number().unwrap_or_default().to_le_bytes();
        let spare_key = key.map_or_else(random, |key| key.id);
        let now = self.context.time();
        let mut batched = append.batched(partitions, &spare_key, now).map_err(reply)?;
        let reserved = key.as_mut().filter(|_| partitions > 1);
        let mut headers = append.records.iter().flat_map(|record| &record.headers);
        let asks_for_delay = headers.any(|(name, _)| **name == *DELIVER_AT.as_bytes());

        if reserved.is_some() || batched.parts.len() > 1 || asks_for_delay {
            self.check_parts(&catalogue, generation, &batched).await.map_err(reply)?;
        }
        if let Some(key) = reserved {
            key.partitions = self.reserve_key(generation, *key).await?;
            if key.partitions != partitions {
                batched = append.batched(key.partitions, &spare_key, now).map_err(reply)?;
                self.check_parts(&catalogue, generation, &batched).await.map_err(reply)?;
            }
        }

        let terms = Terms { key, expected_end: append.expected_end };
        let results = self.relay(generation, terms, &batched.parts).await;
        summed_up(generation, &batched, results, key.is_some())
    }

    /// The generation of the channel and its number of partitions, if it can take the request.
    fn check_append(
        self,
        catalogue: &Catalogue,
        append: ChannelAppend<'_>,
    ) -> Result<(Generation, u32), BrokerError> {
        let ChannelAppend { channel: name, records, .. } = append;
        self.context.check_channel(Operation::Write, name)?;
        if !(1..=APPENDED_RECORDS_MAX).contains(&records.len()) {
            return Err(invalid_request!(
                "it has {} records; allowed are 1 to {APPENDED_RECORDS_MAX}",
                records.len()
            ));
        }

        let unknown = || BrokerError::UnknownChannel { name: name.to_owned() };
        let channel = place::live(catalogue, name).ok_or_else(unknown)?;
        let generation = channel.generation;
        if let Some(asked) = append.generation.filter(|asked| *asked != generation) {
            return Err(BrokerError::GenerationMismatch { asked, current: generation });
        }
        if let Some(partition) = records.iter().filter_map(|record| record.partition).max() {
            place::group_of(catalogue, LogId { generation, partition })?;
        }

        append.check_one_partition(channel.partitions())?;
        // The entries for idempotency keys have the apply version of transactions.
        if append.idempotency_key.is_some() && !self.transactions().are_supported() {
            return Err(not_ready!("the use of idempotency keys, which needs all nodes upgraded,"));
        }
        Ok((generation, channel.partitions()))
    }

    /// Makes the checks of the leaders in advance. Also refuses a delivery time in a channel without delays.
    async fn check_parts(
        self,
        catalogue: &Catalogue,
        generation: Generation,
        batched: &RequestBatches,
    ) -> Result<(), BrokerError> {
        let RequestBatches { parts, places } = batched;
        let checked = self.check_batches(parts.iter().map(|(_, batch)| batch.clone()).collect()).await;
        let settings =
            catalogue.channel_of(generation).map(|channel| catalogue.settings(channel)).unwrap_or_default();
        let bytes_max = self.batch_bytes_max(&settings);
        let now = self.context.time();

        for (&(partition, _), batch) in parts.iter().zip(checked) {
            place::group_of(catalogue, LogId { generation, partition })?;
            let in_request = |own: u32| {
                let found = (0..).zip(places).find(|(_, place)| **place == (partition, own));
                found.map_or(own, |(number, _)| number)
            };
            self.check_no_early_delivery(generation, &batch)?;
            validated(batch.renumbered(in_request), bytes_max, &settings, now)?;
        }
        Ok(())
    }

    /// Returns the number of partitions for all attempts with this key. Stores no record.
    async fn reserve_key(self, generation: Generation, key: IdempotencyKey) -> Result<u32, ErrorReply> {
        let terms = Terms { key: Some(key), expected_end: None };
        match self.relay(generation, terms, &[(Partition(0), Bytes::new())]).await.pop() {
            Some((_, Ok(AppendedPart::Reserved { partitions }))) => Ok(partitions),
            Some((_, Err(error))) if error.retry != Retry::MayHaveCommitted => Err(error),
            Some(_) | None => Err(not_ready!("partition 0, which reserves the idempotency keys,").reply()),
        }
    }
}

/// The result of a request. An error says that nothing was done only if that holds for all partitions.
fn summed_up(
    generation: Generation,
    RequestBatches { parts, places }: &RequestBatches,
    results: Vec<(Partition, PartResult)>,
    has_key: bool,
) -> Result<AppendedRecords, ErrorReply> {
    let mut bases = BTreeMap::new();
    let mut errors = Vec::new();
    let mut duplicate = true;
    for (partition, result) in results {
        if let Ok(AppendedPart::Stored { base_offset, duplicate: is_old }) = result {
            bases.insert(partition, base_offset);
            duplicate &= is_old;
        }
        errors.extend(result.err());
    }

    let place = |&(partition, number): &(Partition, u32)| {
        Some((partition, bases.get(&partition)?.plus(number.into())))
    };
    if let Some(places) = places.iter().map(place).collect() {
        return Ok(AppendedRecords { generation, places, duplicate });
    }

    let missing = || BrokerError::Unexpected { outcome: "none for a partition".to_owned() }.reply();
    let error =
        errors.into_iter().max_by_key(|error| error.retry == Retry::MayHaveCommitted).unwrap_or_else(missing);
    if bases.is_empty() && error.retry != Retry::MayHaveCommitted {
        return Err(error);
    }

    let open = parts.iter().filter(|(partition, _)| !bases.contains_key(partition));
    let mut open: Vec<_> = open.map(|(partition, _)| partition.to_string()).collect();
    let further = open.split_off(open.len().min(LISTED_MAX)).len();
    open.extend((further > 0).then(|| format!("and {further} more")));

    let open = open.join(", ");
    let number = error.number.map(|number| format!(" ({number})")).unwrap_or_default();
    let cause = format!("{}{number}", error.code.reason());
    Err(BrokerError::PartlyAppended { open, cause, has_key }.reply())
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::NewChannel;

    use super::*;
    use crate::test_node::TestNode;

    #[tokio::test]
    async fn a_batch_that_fails_halfway_says_so_and_its_repetition_adds_the_rest() {
        let (_node, broker) = TestNode::start_with_broker().await;
        let new =
            NewChannel { name: "orders".to_owned(), partitions: 2, replicas: None, segment_bytes: None };
        broker.channels().create_channel(new).await.unwrap();

        let generation = broker.cluster().metadata(None).unwrap().channels[0].generation;
        let record = |number| NewRecord {
            partition: Some(Partition(number)),
            value: Some(b"x".into()),
            ..NewRecord::default()
        };
        let records = &[0, 1].map(record);
        let append = ChannelAppend { idempotency_key: Some(b"1"), ..ChannelAppend::of("orders", records) };
        let key = append.key(2);
        let batched = append.batched(2, &[], broker.time()).unwrap();

        assert_eq!(
            key.map(|key| (key.id[0], key.content)),
            Some((107, 7_169_009_478_160_606_156)),
            "the hashes never change"
        );

        let mut results =
            broker.records().relay(generation, Terms { key, expected_end: None }, &batched.parts[1..]).await;
        results.push((Partition(0), Err(not_ready!("its leader").reply())));
        let error = summed_up(generation, &batched, results, true).unwrap_err();
        assert!(error.retry == Retry::MayHaveCommitted && error.message.contains("[0]"), "{error}");

        let places = vec![(Partition(0), Offset(0)), (Partition(1), Offset(0))];
        assert_eq!(
            broker.append_records(append).await,
            Ok(AppendedRecords { generation, places, duplicate: false })
        );
    }

    /// Regression: errors named a record by its number in the batch of its partition, which the client has never seen.
    #[tokio::test]
    async fn an_error_names_a_record_by_its_number_in_the_request() {
        let (_node, broker) = TestNode::start_with_broker().await;
        let new =
            NewChannel { name: "orders".to_owned(), partitions: 2, replicas: None, segment_bytes: None };
        broker.channels().create_channel(new).await.unwrap();

        let compact = [("cleanup.policy".to_owned(), crate::SettingChange::Set("compact".to_owned()))];
        broker.channels().configure_channel("orders", None, None, &compact.into()).await.unwrap();
        let records = &[0, 0, 1].map(|number| NewRecord {
            partition: Some(Partition(number)),
            key: (number == 0).then(|| b"k".into()),
            ..NewRecord::default()
        });
        let append = ChannelAppend::of("orders", records);
        let error = broker.append_records(append).await.unwrap_err();
        assert!(error.message.starts_with("E2140") && error.message.contains("number 2 first"), "{error}");
    }
}
