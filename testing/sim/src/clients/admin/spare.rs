//! Creates a channel with `delete.unused.ms` that nobody writes or reads. Readers keep all other channels in use.
//!
//! Not here: when the cluster may delete it (`crate::oracle::log_start`).

use tidelog_broker::Setting;
use tidelog_messages::protocol::NewChannel;
use tidelog_state::channels::settings::UNUSED_MS_MIN;

use crate::clients::protocol::{Call, Request, Response};
use crate::clients::{Client, Context};
use crate::oracle::Violation;

/// It has the prefix of the other channels, and so their defaults.
const NAME: &str = "channel-spare";

#[derive(Debug, Default)]
pub(in crate::clients) struct Spare {
    is_created: bool,
}

impl Client for Spare {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() && !self.is_created {
            context.send(None, Request::Metadata { name: NAME.to_owned() });
        }
        context.chance.between(200_000, 1_000_000)
    }

    fn hears(&mut self, _: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        self.is_created |= matches!(response, Response::Channel(Some(_)));
        if matches!(response, Response::Channel(None)) {
            let kept = &context.settings.kept;
            let inherits = kept.only_used && kept.by_prefix.contains(&Setting::DeleteUnusedMs);
            let own = (!inherits).then(|| (Setting::DeleteUnusedMs, UNUSED_MS_MIN.to_string()));
            let segment_bytes = Some(context.settings.segment_bytes);
            let channel = NewChannel { name: NAME.to_owned(), partitions: 1, replicas: None, segment_bytes };
            context.send(None, Request::Create { channel, settings: own.into_iter().collect() });
        }
        Ok(())
    }
}
