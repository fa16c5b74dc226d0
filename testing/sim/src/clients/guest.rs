//! A user who reads from random nodes, and the administrator who gives and withdraws the permission for that.
//! Half of the time, a denial for the guest's network takes the permission away instead.
//!
//! The checker gets the requests of both where the nodes serve them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tidelog_messages::access::{Acl, Effect, Operation, Principal, Resource, ResourceKind};
use tidelog_messages::protocol::AccessRequest;

use super::protocol::{Call, GUEST, Request, Response};
use super::{Client, Context, channel_name};
use crate::oracle::Violation;
use crate::oracle::broker::permissions::BOUND_MICROS;
use crate::schedule::Micros;

/// Where the guest connects from.
pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7)), 0);

#[derive(Debug, Default)]
pub(super) struct Guest {
    is_allowed: bool,
    /// Whether the next change adds or lifts the denial.
    uses_denial: bool,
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
            if self.is_allowed {
                self.uses_denial = call.number.is_multiple_of(2);
            }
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
        let acl = Acl::allow(
            Principal::User(GUEST.to_owned()),
            Resource { kind: ResourceKind::Channel, name: "channel-*".to_owned() },
            [Operation::Read].into_iter().collect(),
        );
        let acl = if self.uses_denial {
            Acl { effect: Effect::Deny, from: "192.0.2.0/24".parse().ok(), ..acl }
        } else {
            acl
        };
        Request::Access(if self.is_allowed ^ self.uses_denial {
            AccessRequest::Withdraw(acl)
        } else {
            AccessRequest::Allow(acl)
        })
    }
}
