//! A real node copies a scripted source. The expected results of the recordings are in `testdata/kafka-4.3/README.md`.

mod failures;
pub(crate) mod recordings;

use tidelog_state::mirrors::MirrorChange;
use tidelog_wire::ids::LogId;

use super::Progress;
use crate::scripted::{Fixture, Script};

impl Fixture {
    /// Mirrors the topics that `prepare` creates, with these settings, and waits for their records.
    pub(crate) async fn copying(settings: &[(&str, &str)], prepare: impl FnOnce(&mut Script)) -> Self {
        let fixture = Box::pin(Self::start(None)).await;
        fixture.source.with(prepare);
        fixture.add_channels(settings).await;
        fixture.catches_up().await;
        fixture
    }

    /// Waits until each log has the bounds of the source, and has stored that it was complete.
    async fn catches_up(&self) {
        for (name, topic) in self.source.with(|script| script.topics.clone()) {
            for (partition, source) in topic.logs.iter().enumerate() {
                let log = self.log(&name, partition);
                let bounds = [source.start, source.end].map(i64::unsigned_abs);
                self.until(&name, || self.bounds(log).is_some_and(|[start, _, end]| [start, end] == bounds))
                    .await;
                self.until(&name, || self.marks(log).complete_at.is_some()).await;
            }
        }
    }

    fn progress(&self, log: LogId) -> Progress {
        self.mirrors.copier.progress(log).unwrap_or_default()
    }

    /// Changes the source while the mirror is paused. The followers then begin anew, as on a new leader.
    async fn unnoticed(&self, change: impl FnOnce(&mut Script)) {
        self.change(MirrorChange::Pause { paused: true }).await;
        self.until("the pause", || self.mirrors.copier.feeds.load(std::sync::atomic::Ordering::Relaxed) == 0)
            .await;
        self.source.with(change);
        self.change(MirrorChange::Pause { paused: false }).await;
    }

    /// Partition 0 must halt with this `text` in its reason, and keep exactly the offsets below `end`.
    async fn halts(&self, topic: &str, text: &str, end: u64) {
        let log = self.log(topic, 0);
        let kept = || self.bounds(log).map(|[start, _, end]| (start, end));
        self.until(topic, || self.marks(log).halt.is_some() || kept() > Some((0, end))).await;
        assert_eq!(kept(), Some((0, end)), "{topic}");
        let halt = self.marks(log).halt.unwrap();
        assert!(
            halt.message.contains(text) && halt.message.starts_with(&format!("E{}", halt.code)),
            "{topic}: {halt:?}"
        );
    }
}
