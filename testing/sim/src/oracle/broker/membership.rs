//! **Membership**: during its session, a member of a consumer group stays one, and nobody else gets or commits its
//! partitions. That also holds when the coordinator changes.
//!
//! The checker gets what the members believe to hold, and their requests where the nodes serve them. A session runs
//! from the begin of the last heartbeat that the coordinator has accepted without asking anything of the member.
//!
//! Kafka's protocols cannot protect a member in two cases: if an old request of its own arrives after a newer one, and
//! if it listens to a deposed coordinator. Then it has no session here until its next heartbeat.

use std::collections::{BTreeMap, BTreeSet};

use crate::clients::protocol::{ClientId, Share};
use crate::node::SESSION_MICROS;
use crate::oracle::{Result, Violation, holds};
use crate::schedule::Micros;

#[derive(Debug, Default)]
pub(crate) struct Membership {
    members: BTreeMap<ClientId, Member>,
    /// The groups in which [`Membership::has_covered`] was true.
    covered: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Member {
    group: String,
    /// Its partitions, each with the time at which it got it.
    held: BTreeMap<Share, Micros>,
    session_end: Micros,
    /// Requests up to this number do not extend the session.
    doubted: u64,
}

impl Membership {
    /// The coordinator has accepted the request `number` of a member, which `began` then.
    pub(crate) fn extends(&mut self, client: ClientId, number: u64, began: Micros) {
        let member = self.members.entry(client).or_default();
        if number > member.doubted {
            member.session_end = began.after(SESSION_MICROS);
        }
    }

    /// A member has no session until it sends a request after the one with the number `newest`.
    pub(crate) fn doubts(&mut self, client: ClientId, newest: u64) {
        let member = self.members.entry(client).or_default();
        member.session_end = Micros(0);
        member.doubted = newest;
    }

    /// A member begins to read more partitions.
    ///
    /// # Errors
    /// Another member has one of them.
    pub(crate) fn takes(
        &mut self,
        client: ClientId,
        group: &str,
        shares: &BTreeSet<Share>,
        now: Micros,
    ) -> Result<()> {
        let member = self.members.entry(client).or_default();
        group.clone_into(&mut member.group);
        member.held.extend(shares.iter().map(|share| (*share, now)));
        if member.session_end <= now {
            return Ok(());
        }

        let mut others =
            self.holders(group, now).filter(|(other, share, _)| *other != client && shares.contains(share));
        others.next().map_or(Ok(()), |(other, share, since)| {
            let seen =
                format!("group {group}: {client:?} gets {share:?}, which {other:?} has had since {since}");
            Err(Violation::of("a partition has one member", seen))
        })
    }

    pub(crate) fn releases(&mut self, client: ClientId, shares: &BTreeSet<Share>) {
        self.members.entry(client).or_default().held.retain(|share, _| !shares.contains(share));
    }

    /// A member gives up its partitions and its session.
    pub(crate) fn resigns(&mut self, client: ClientId) {
        let member = self.members.entry(client).or_default();
        member.held = BTreeMap::new();
        member.session_end = Micros(0);
    }

    /// The coordinator tells a member that it is none.
    ///
    /// # Errors
    /// Its session has not ended.
    pub(crate) fn expelled(&self, client: ClientId, group: &str, now: Micros) -> Result<()> {
        let session_end = self.members.get(&client).map_or(Micros(0), |member| member.session_end);
        holds("a member stays during its session", session_end <= now, || {
            format!("group {group} does not know {client:?}, whose session ends at {session_end}")
        })
    }

    /// A commit for `shares` that `began` then is acknowledged. A share without a topic stands for any of that name.
    ///
    /// # Errors
    /// Another member has had one of the partitions all the time.
    pub(crate) fn committed(
        &self,
        client: ClientId,
        group: &str,
        shares: &[Share],
        began: Micros,
        now: Micros,
    ) -> Result<()> {
        let is_committed =
            |held: Share| shares.contains(&held) || shares.contains(&Share { topic: None, ..held });
        let mut others =
            self.holders(group, now).filter(|(other, held, _)| *other != client && is_committed(*held));
        others.find(|(.., since)| *since < began).map_or(Ok(()), |(other, share, since)| {
            let seen = format!(
                "group {group}: {client:?} has committed {share:?}, which {other:?} has had since {since}"
            );
            Err(Violation::of("only its member commits for a partition", seen))
        })
    }

    /// Whether each of so many partitions has a member now, or had one at an earlier call.
    pub(crate) fn has_covered(&mut self, group: &str, partitions: u32, now: Micros) -> bool {
        let held: BTreeSet<i32> = self.holders(group, now).map(|(_, share, _)| share.partition).collect();
        if u32::try_from(held.len()) == Ok(partitions) {
            self.covered.insert(group.to_owned());
        }
        self.covered.contains(group)
    }

    /// The partitions of the members with a session.
    fn holders(&self, group: &str, now: Micros) -> impl Iterator<Item = (ClientId, Share, Micros)> {
        let members =
            self.members.iter().filter(move |(_, member)| member.group == group && now < member.session_end);
        members
            .flat_map(|(client, member)| member.held.iter().map(|(share, since)| (*client, *share, *since)))
    }
}
