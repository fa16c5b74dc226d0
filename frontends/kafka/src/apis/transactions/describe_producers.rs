//! `DescribeProducers`: the producers that partitions know, and where their open transactions begin.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::{Broker, BrokerError, ChannelRef};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ActiveProducer, DescribeProducersRequest, DescribeProducersResponse, PartitionProducers, TopicProducers,
};

use crate::errors;
use crate::partitions::offset;

pub(super) async fn answer(broker: &Broker, request: DescribeProducersRequest) -> DescribeProducersResponse {
    // Each partition once. Otherwise a small request could have an answer of any size.
    let mut asked: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in request.topics {
        asked.entry(topic.name).or_default().extend(topic.partition_indexes);
    }

    let mut response = DescribeProducersResponse::default();
    for (name, indexes) in asked {
        let mut partitions = Vec::with_capacity(indexes.len());
        for partition_index in indexes {
            let none = PartitionProducers { partition_index, ..PartitionProducers::default() };
            partitions.push(match producers(broker, &name, partition_index).await {
                Ok(active_producers) => PartitionProducers { active_producers, ..none },
                Err(error) => PartitionProducers {
                    error_code: errors::of_read(&error, false),
                    error_message: Some(broker.with_channel_names(&error.to_string())),
                    ..none
                },
            });
        }
        response.topics.push(TopicProducers { name, partitions });
    }
    response
}

async fn producers(broker: &Broker, topic: &str, partition: i32) -> Result<Vec<ActiveProducer>, BrokerError> {
    let log = broker.channels().find_log(ChannelRef::Name(topic), partition, Operation::Read)?;
    let known = broker.transactions().producers(log).await?.into_iter().map(|known| ActiveProducer {
        producer_id: known.producer.id.get(),
        producer_epoch: known.producer.epoch.into(),
        last_sequence: known.last_sequence,
        last_timestamp: known.last_time.get(),
        // Kafka's value for "unknown". Its tools need the epoch only for `WriteTxnMarkers`.
        coordinator_epoch: -1,
        current_txn_start_offset: known.open_from.map_or(-1, |first| offset(first.get())),
    });
    Ok(known.collect())
}
