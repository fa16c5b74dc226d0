//! A client of HTTP. It repeats each append with its idempotency key through random nodes, also after a success.
//!
//! A request has two records, which often go to different partitions. Sometimes the client sends other records with a key
//! that it has used. In a run with conditions, half of the requests name one partition and the offset at which it must end.

use bytes::Bytes;
use tidelog_broker::{AppendedRecords, Broker, ChannelAppend, NewRecord};
use tidelog_messages::protocol::ErrorReply;
use tidelog_state::logs::IDEMPOTENCY_WINDOW;
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{Generation, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits};

use super::batches::{TIME_MS, key};
use super::protocol::{Call, ClientId, Request, Response};
use super::{Client, Context};
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;
use crate::oracle::broker::conditions::Expectation;
use crate::schedule::Micros;

pub(super) const POSTER: ClientId = ClientId(999);

/// An append with an idempotency key.
#[derive(Clone, Debug)]
pub(crate) struct Post {
    channel: String,
    pub(crate) generation: Generation,
    pub(crate) key: u64,
    /// Keys and values.
    records: [(Vec<u8>, Vec<u8>); 2],
    /// The logs must know the key up to this time.
    pub(crate) known_until: Micros,
    pub(crate) condition: Option<Expectation>,
}

impl Post {
    /// The batches that the records can become: only the first, only the second, and both.
    pub(crate) fn batches(&self) -> [Bytes; 3] {
        let (first, second) = self.records.split_at(1);
        [first, second, self.records.as_slice()].map(|records| {
            let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
            for (key, value) in records {
                let _taken =
                    builder.push(TimestampMs(TIME_MS), Some(key.as_slice()), Some(value.as_slice()), &[]);
            }
            builder.build(None).map(tidelog_wire::batch::Batch::into_bytes).unwrap_or_default()
        })
    }

    pub(super) async fn execute(&self, broker: &Broker) -> Result<AppendedRecords, ErrorReply> {
        let records = self.records.each_ref().map(|(key, value)| NewRecord {
            partition: self.condition.map(|condition| condition.log.partition),
            time: Some(TimestampMs(TIME_MS)),
            key: Some(key.as_slice().into()),
            value: Some(value.as_slice().into()),
            ..NewRecord::default()
        });

        let channel = &self.channel;
        let generation = Some(self.generation);
        let key = self.key.to_le_bytes();
        broker
            .append_records(ChannelAppend {
                channel,
                generation,
                idempotency_key: Some(&key),
                expected_end: self.condition.map(|condition| condition.expected),
                records: &records,
            })
            .await
    }
}

#[derive(Debug, Default)]
pub(super) struct Poster {
    posts: Vec<Post>,
}

impl Client for Poster {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        self.posts.retain(|post| context.now < post.known_until);
        if context.is_idle() && !context.calm {
            let posts: Vec<&Post> = self.posts.iter().collect();
            let repeated = match context.chance.below(3) {
                0 => None,
                1 => self.posts.last(),
                _ => context.chance.pick(&posts),
            };
            match repeated.cloned() {
                Some(post) if context.chance.one_in(5) => {
                    let records = new_records(context);
                    context.send(None, Request::Post(Post { records, ..post }));
                }
                Some(post) => context.send(None, Request::Post(post)),
                None => context.find_any_channel(),
            }
        }
        context.chance.between(50_000, 400_000)
    }

    fn hears(&mut self, _: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        if let Response::Posted(appended) = &response {
            context.coverage.add(CoverageEvent::KeyRepeated, u64::from(appended.duplicate));
        } else if let Response::Channel(Some(channel)) = response
            && !context.calm
        {
            let window = context.settings.expiry_micros.min(IDEMPOTENCY_WINDOW.as_secs() * 1_000_000);
            let key = context.chance.draw();
            let records = new_records(context);
            // The monotonic clock of a node may run fast.
            let known_until = context.now.after(window / 2);
            let is_conditional = context.settings.has_conditions() && context.chance.one_in(2);
            let target = if is_conditional { context.any_log(Some(&channel)) } else { None };
            let condition = target.map(|(log, _)| context.expectation(log));
            let generation = channel.generation;
            let post = Post { channel: channel.name, generation, key, records, known_until, condition };

            for _ in 0..context.chance.between(1, 2) {
                context.send(None, Request::Post(post.clone()));
            }
            self.posts.push(post);
        }
        Ok(())
    }
}

fn new_records(context: &mut Context<'_>) -> [(Vec<u8>, Vec<u8>); 2] {
    let marker = context.oracles.encryption.marker;
    [(); 2].map(|()| {
        let key = key(marker, context.chance);
        let value = context.chance.draw().to_le_bytes();
        (key, value.iter().chain(marker.into_iter().flatten()).copied().collect())
    })
}
