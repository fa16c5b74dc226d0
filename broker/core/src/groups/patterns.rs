//! A member of a consumer group may subscribe with a regular expression. The coordinator must find the topics
//! that match it, and that the member's client may read.
//!
//! Patterns come from clients, so nothing here may take long or need much memory:
//! - The size of a pattern is limited, as text and in compiled form. The time to match a name grows linearly
//!   with the sizes of the pattern and the name.
//! - Only one pattern at a time is compared with all topics, on a thread for blocking work. The comparison
//!   finishes even if the client is gone.
//! - A heartbeat waits for a few seconds at most.
//! - A cache of limited size keeps the results until topics or permissions change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use regex_lite::{Regex, RegexBuilder};
use tidelog_messages::access::{Attributes, Operation, Principal, ResourceKind};
use tidelog_messages::kafka::ErrorCode;
use tidelog_state::channels::ChannelState;
use tidelog_state::machine::Catalogue;

use crate::context::rules::OwnRules;
use crate::effects::Effects;

/// Longest pattern.
const PATTERN_BYTES_MAX: usize = 1024;
/// Largest compiled pattern.
const COMPILED_BYTES_MAX: usize = 32 << 10;
/// Longest wait of a heartbeat. After this time, the client repeats it. An old heartbeat must not be heard
/// after a newer one: a member that joins has no partitions, so others would get those that it reads.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Most names of topics that are kept.
const NAMES_MAX: usize = 100_000;

type Names = Arc<BTreeSet<String>>;

/// Selects topics for a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    /// A regular expression for whole names. Empty if the member has none.
    pub(super) text: String,
    /// Only topics that this client may read are selected. `None` if it may read all.
    pub(super) reader: Option<(Principal, Attributes)>,
}

/// The results for the patterns that members use.
#[derive(Debug)]
pub(super) struct Patterns {
    effects: Effects,
    known: Arc<Mutex<MatchCache>>,
    /// Held while a pattern is compared with all topics.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct MatchCache {
    /// The results are valid for these topics and permissions.
    catalogue: Option<Arc<Catalogue>>,
    matching: BTreeMap<Pattern, Names>,
}

impl Patterns {
    pub(super) fn new(effects: Effects) -> Self {
        Self { effects, known: Arc::default(), turn: Arc::default() }
    }

    /// The topics that `pattern` selects.
    ///
    /// # Errors
    /// [`ErrorCode::INVALID_REGULAR_EXPRESSION`], or [`ErrorCode::COORDINATOR_NOT_AVAILABLE`] if other searches take too long
    pub(super) async fn matching(
        &self,
        pattern: &Pattern,
        catalogue: &Arc<Catalogue>,
    ) -> Result<Names, ErrorCode> {
        let found = self.effects.timeout(WAIT_MAX, self.find(pattern, catalogue));
        found.await.unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
    }

    async fn find(&self, pattern: &Pattern, catalogue: &Arc<Catalogue>) -> Result<Names, ErrorCode> {
        if let Some(names) = self.known.lock().find(pattern, catalogue) {
            return Ok(names);
        }

        let turn = Arc::clone(&self.turn).lock_owned().await;
        if let Some(names) = self.known.lock().find(pattern, catalogue) {
            return Ok(names);
        }

        let known = Arc::clone(&self.known);
        let pattern = pattern.clone();
        let catalogue = Arc::clone(catalogue);
        let found = self.effects.blocking(async move {
            let names = Arc::new(search(&pattern, &catalogue)?);
            known.lock().keep(pattern, catalogue, &names);
            drop(turn);
            Ok(names)
        });
        found.await.map_err(|_| ErrorCode::NOT_COORDINATOR)?
    }
}

impl MatchCache {
    fn is_of(&self, catalogue: &Catalogue) -> bool {
        self.catalogue.as_ref().is_some_and(|known| {
            known.shares_channels(catalogue) && Arc::ptr_eq(known.acls(), catalogue.acls())
        })
    }

    fn find(&self, pattern: &Pattern, catalogue: &Catalogue) -> Option<Names> {
        self.matching.get(pattern).filter(|_| self.is_of(catalogue)).cloned()
    }

    fn keep(&mut self, pattern: Pattern, catalogue: Arc<Catalogue>, names: &Names) {
        let kept = self.matching.values().map(|names| names.len().saturating_add(1));
        let count = kept.fold(names.len(), usize::saturating_add);
        if !self.is_of(&catalogue) || count > NAMES_MAX {
            self.matching.clear();
        }
        self.catalogue = Some(catalogue);
        self.matching.insert(pattern, Arc::clone(names));
    }
}

/// Compiles the regular expression of a client, which must match a whole name.
///
/// # Errors
/// [`ErrorCode::INVALID_REGULAR_EXPRESSION`], also for a pattern that is too large.
pub fn compile_pattern(pattern: &str) -> Result<Regex, ErrorCode> {
    let build = |text: &str| RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build();
    // Without the first check, `a)|(b` would be valid.
    let is_valid = pattern.len() <= PATTERN_BYTES_MAX && build(pattern).is_ok();
    let whole = build(&format!("^(?:{pattern})$"));
    whole.ok().filter(|_| is_valid).ok_or(ErrorCode::INVALID_REGULAR_EXPRESSION)
}

fn search(pattern: &Pattern, catalogue: &Catalogue) -> Result<BTreeSet<String>, ErrorCode> {
    let regex = compile_pattern(&pattern.text)?;
    let rules = pattern
        .reader
        .as_ref()
        .map(|(reader, attributes)| OwnRules::of(reader, attributes.clone(), catalogue.acls()));
    let may_read = |name: &str| {
        let rules = rules.as_ref();
        rules.is_none_or(|rules| {
            [Operation::Read, Operation::Describe]
                .into_iter()
                .all(|one| rules.allow(one, ResourceKind::Channel, Some(name)))
        })
    };

    let topics = catalogue.channels_of_clients().filter(|channel| channel.state == ChannelState::Active);
    let names = topics.map(|channel| &channel.name);
    Ok(names.filter(|name| regex.is_match(name) && may_read(name)).cloned().collect())
}

#[cfg(test)]
mod tests {
    use tidelog_state::channels::NewChannel;
    use tidelog_state::command::MetaCommand;
    use tidelog_wire::ids::{ChannelUuid, GroupId, NodeId};

    use super::*;

    fn no_topics() -> Catalogue {
        Catalogue::genesis(&[GroupId(1)], &[NodeId(0)])
    }

    fn pattern(text: &str) -> Pattern {
        Pattern { text: text.to_owned(), reader: None }
    }

    /// Story: a client that closed its connection and asked again at once started one search after the
    /// other. They used all threads that also serve fetches.
    #[test]
    fn a_search_ends_before_the_next_one_even_if_its_client_is_gone() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let patterns = Patterns::new(Effects::system());
            let topics = Arc::new(no_topics());
            // The only thread is busy, so the search cannot begin.
            let (release, released) = std::sync::mpsc::channel::<()>();
            let busy = tokio::task::spawn_blocking(move || released.recv());
            let gone = tokio::time::timeout(Duration::ZERO, patterns.matching(&pattern("a"), &topics)).await;
            assert!(gone.is_err() && patterns.turn.try_lock().is_err(), "the search has not ended");

            drop(release);
            assert!(busy.await.unwrap().is_err());
            drop(patterns.turn.lock().await);
            assert!(patterns.known.lock().find(&pattern("a"), &topics).is_some());
        });
    }

    /// Story: each new producer changes the catalogue, and caused a new search for each member.
    #[tokio::test]
    async fn names_are_kept_until_topics_change() {
        let patterns = Patterns::new(Effects::system());
        let mut topics = no_topics();
        let first = patterns.matching(&pattern(".*"), &Arc::new(topics.clone())).await.unwrap();
        topics.apply(MetaCommand::MintProducer);

        let second = patterns.matching(&pattern(".*"), &Arc::new(topics.clone())).await.unwrap();
        assert!(Arc::ptr_eq(&first, &second));
        let name = "orders".to_owned();
        let uuid = ChannelUuid(1);
        let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 1 << 20 };
        topics.apply(MetaCommand::create(vec![new]));

        let third = patterns.matching(&pattern(".*"), &Arc::new(topics)).await.unwrap();
        assert!(!Arc::ptr_eq(&first, &third));
    }

    /// Story: a join waited behind other searches until its client had joined again. It freed the
    /// partitions that the client had by then.
    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_waits_for_other_searches_only_a_few_seconds() {
        let patterns = Patterns::new(Effects::system());
        let _turn = patterns.turn.lock().await;
        let found = patterns.matching(&pattern("a"), &Arc::new(no_topics())).await;
        assert_eq!(found, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    }

    fn is_match(pattern: &str, name: &str) -> Result<bool, ErrorCode> {
        compile_pattern(pattern).map(|regex| regex.is_match(name))
    }

    #[test]
    fn a_pattern_matches_whole_names() {
        for (pattern, name, expected) in [
            ("orders", "orders", true),
            ("orders", "orders-2", false),
            ("^orders.*", "orders-2", true),
            ("a|ab", "ab", true),
            (r"run-\d+$", "run-17", true),
            (".*", "x", true),
        ] {
            assert_eq!(is_match(pattern, name), Ok(expected), "{pattern} and {name}");
        }
    }

    #[test]
    fn invalid_and_expensive_patterns_are_refused() {
        let long = "x".repeat(PATTERN_BYTES_MAX + 1);
        let deep = format!("{}{}", "(".repeat(500), ")".repeat(500));
        for pattern in ["(", "a)|(b", "((a{100}){100}){100}", &long, &deep] {
            assert_eq!(is_match(pattern, "a"), Err(ErrorCode::INVALID_REGULAR_EXPRESSION), "{pattern}");
        }
    }
}
