//! A user who reads from random nodes, and the administrator who gives and withdraws the permission for that.
//!
//! The checker gets the requests of both where the nodes serve them.

use tidelog_wire::access::{Acl, Operation, Principal, Resource, ResourceKind};
use tidelog_wire::protocol::AccessRequest;

use super::protocol::{Call, GUEST, Request, Response};
use super::{Client, Context, channel_name};
use crate::oracle::Violation;
use crate::oracle::broker::permissions::BOUND_MICROS;
use crate::schedule::Micros;

#[derive(Debug, Default)]
pub(super) struct Guest {
    is_allowed: bool,
    next_change: Micros,
}

impl Client for Guest {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() {
            let is_due = self.next_change <= context.now && !context.calm;
            let name = channel_name(context.chance.below(context.settings.channels));
            context.send(None, if is_due { self.change() } else { Request::GuestFetch { name } });
        }
        context.chance.between(20_000, 200_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        if matches!((&call.request, response), (Request::Access(_), Response::Done)) {
            self.is_allowed = !self.is_allowed;
            // The checker can be strict only if nothing has changed for some time.
            let stays = context.chance.one_in(if self.is_allowed { 4 } else { 1 });
            let pause = context.chance.between(2_000_000, 5_000_000) + if stays { BOUND_MICROS } else { 0 };
            self.next_change = context.now.after(pause);
        }
        Ok(())
    }
}

impl Guest {
    fn change(&self) -> Request {
        let acl = Acl {
            principal: Principal::User(GUEST.to_owned()),
            resource: Resource { kind: ResourceKind::Channel, name: "channel-*".to_owned() },
            operations: [Operation::Read].into_iter().collect(),
        };
        Request::Access(if self.is_allowed {
            AccessRequest::Withdraw(acl)
        } else {
            AccessRequest::Allow(acl)
        })
    }
}
