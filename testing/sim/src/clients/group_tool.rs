//! A tool that reads the offsets of a consumer group, and sometimes tries to reset them.
//!
//! It asks random nodes, so it also reaches those that only believe that they coordinate the group. The checkers get
//! its requests where the nodes serve them.

use super::protocol::{Call, GroupRequest, Position, Request, Response, Sender, Share};
use super::{Client, Context};
use crate::oracle::Violation;

#[derive(Debug)]
pub(super) struct GroupTool {
    group: String,
    topic: String,
    has_read_in_calm: bool,
}

impl GroupTool {
    pub(super) const fn new(group: String, topic: String) -> Self {
        Self { group, topic, has_read_in_calm: false }
    }
}

impl Client for GroupTool {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() {
            let topic = self.topic.clone();
            let request = if !context.calm && context.chance.one_in(8) {
                let all = 0..context.settings.partitions.cast_signed();
                GroupRequest::Commit {
                    sender: Sender { epoch: -1, ..Sender::default() },
                    topic,
                    partitions: all.map(|partition| Share { topic: None, partition }).collect(),
                    position: Position { offset: 0, metadata: format!("reset at {}", context.now) },
                }
            } else {
                GroupRequest::FetchOffsets { topic }
            };
            context.send(None, Request::Group(self.group.clone(), request));
        }
        context.chance.between(10_000, 100_000)
    }

    fn hears(&mut self, _: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        self.has_read_in_calm |= context.calm && matches!(response, Response::Offsets(_));
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        (!self.has_read_in_calm).then(|| format!("nobody returns the offsets of group {}", self.group))
    }
}
