//! Combines small appends that wait together into *bundles*: one raft entry for each raft group, whichever
//! connections the appends come from.
//!
//! Each entry costs every replica about as much as the append of a small batch. So the bundler rewrites the
//! inputs that the core is about to take. The bundler never waits for more inputs.
//!
//! 1. Consecutive proposals of small appends form a round. Any other input ends the round, and so keeps its
//!    place.
//! 2. A bundle has at most one batch for a log. The next batch of that log goes into a later bundle, so each
//!    log keeps its order.
//! 3. A *token* identifies a proposal, so that its answer finds the caller. A bundle gets a token of its own,
//!    and the [`Waiters`] pass its answer on to the tokens of its appends. The core forgets the bundle's
//!    token once all callers have stopped waiting.
//!
//! ```text
//! proposals for the logs    a b a c a b
//! entries                   [a b c] [a b] a
//! ```
//!
//! Not here: the format and the meaning of a bundle (`tidelog_state::command`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_consensus::core::{CoreLimits, Input, Proposal, Token};
use tidelog_state::command::{self, BUNDLED_APPEND_BYTES_MAX, BUNDLED_APPENDS_MAX, BundledAppend, Command};
use tidelog_state::machine::LogReaders;
use tidelog_state::versions::BUNDLES_VERSION;
use tidelog_wire::ids::{GroupId, LogId};
use tidelog_wire::lengths::narrow;

use super::waiters::Waiters;

/// A longer batch keeps its own entry, because its copy would cost more than that entry.
const BATCH_BYTES_MAX: usize = 4 << 10;
/// Most bytes of a bundle. A group on a full disk must find space for the rest of one before its next checkpoint.
const BUNDLE_BYTES_MAX: usize = 64 << 10;

/// Forms the bundles of a node.
pub(in crate::runtime) struct Bundler {
    readers: LogReaders,
    waiters: Arc<Waiters>,
    bytes_max: usize,
}

/// The proposal of an append that may join a bundle.
struct SmallAppend {
    token: Token,
    append: BundledAppend,
    proposal: Proposal,
}

/// The entries that one raft group gets from a round.
#[derive(Default)]
struct GroupRound {
    drafts: Vec<Draft>,
    /// For each log, the first draft behind its last batch.
    next_draft: BTreeMap<LogId, usize>,
}

/// An entry that may get more appends.
#[derive(Default)]
struct Draft {
    appends: Vec<SmallAppend>,
    bytes: usize,
}

impl Bundler {
    pub(in crate::runtime) fn new(readers: LogReaders, waiters: Arc<Waiters>, limits: &CoreLimits) -> Self {
        // Half of the limit leaves space for the header of the entry.
        let bytes_max = BUNDLE_BYTES_MAX.min(narrow(limits.entry_bytes_max / 2));
        Self { readers, waiters, bytes_max }
    }

    /// Replaces the small appends in `inputs` by bundles.
    pub(super) fn bundle(&self, inputs: &mut Vec<Input>) {
        self.form_bundles(inputs);
        if inputs.iter().any(|input| matches!(input, Input::Forget { .. })) {
            let abandoned = self.waiters.take_abandoned_bundles().into_iter();
            inputs.extend(abandoned.map(|(group, token)| Input::Forget { group, tokens: vec![token] }));
        }
    }

    fn form_bundles(&self, inputs: &mut Vec<Input>) {
        let proposals = inputs.iter().filter(|input| matches!(input, Input::Propose { .. }));
        if proposals.take(2).count() < 2 {
            return;
        }

        let mut round: BTreeMap<GroupId, GroupRound> = BTreeMap::new();
        let mut bundled = Vec::new();
        for input in inputs.drain(..) {
            match (small_append(&input), input) {
                (Some(append), Input::Propose { group, token, entry })
                    if round.contains_key(&group) || self.readers.apply_version(group) >= BUNDLES_VERSION =>
                {
                    let next = SmallAppend { token, append, proposal: entry };
                    round.entry(group).or_default().add(next, self.bytes_max);
                }
                (_, input) => {
                    self.end_round(&mut round, &mut bundled);
                    bundled.push(input);
                }
            }
        }

        self.end_round(&mut round, &mut bundled);
        inputs.append(&mut bundled);
    }

    fn end_round(&self, round: &mut BTreeMap<GroupId, GroupRound>, inputs: &mut Vec<Input>) {
        while let Some((group, GroupRound { drafts, .. })) = round.pop_first() {
            inputs.extend(drafts.into_iter().map(|draft| self.proposal_of(group, draft.appends)));
        }
    }

    fn proposal_of(&self, group: GroupId, mut appends: Vec<SmallAppend>) -> Input {
        if appends.len() == 1
            && let Some(SmallAppend { token, proposal, .. }) = appends.pop()
        {
            return Input::Propose { group, token, entry: proposal };
        }

        debug_assert!(
            appends.iter().map(|one| one.append.log).collect::<BTreeSet<_>>().len() == appends.len(),
            "a bundle has at most one batch for each log"
        );

        let batches: Vec<&[u8]> = appends.iter().map(|one| &*one.proposal.data).collect();
        let bundle = Command::Bundle {
            appends: appends.iter().map(|one| one.append).collect(),
            batches: batches.concat().into(),
        };
        let (context, data) = command::encode(bundle);
        let token = self.waiters.bundle(group, appends.iter().map(|one| one.token).collect());
        Input::Propose { group, token, entry: Proposal { context: context.into(), data } }
    }
}

fn small_append(input: &Input) -> Option<BundledAppend> {
    let Input::Propose { entry, .. } = input else { return None };
    if entry.data.len() > BATCH_BYTES_MAX { None } else { BundledAppend::of(entry) }
}

impl GroupRound {
    /// Adds `next` to the first draft that has space, and that follows all earlier batches of its log.
    fn add(&mut self, next: SmallAppend, bytes_max: usize) {
        let bytes = next.proposal.data.len() + BUNDLED_APPEND_BYTES_MAX;
        let has_space =
            |draft: &Draft| draft.appends.len() < BUNDLED_APPENDS_MAX && draft.bytes + bytes <= bytes_max;
        let next_draft = self.next_draft.entry(next.append.log).or_default();
        let mut later = self.drafts.iter_mut().enumerate().skip(*next_draft);

        if let Some((place, draft)) = later.find(|(_, draft)| has_space(draft)) {
            draft.appends.push(next);
            draft.bytes += bytes;
            *next_draft = place + 1;
        } else {
            self.drafts.push(Draft { appends: vec![next], bytes });
            *next_draft = self.drafts.len();
        }
    }
}

#[cfg(test)]
mod tests;
