//! Wrong clocks: what the nodes stamp, remove and report.

use std::sync::atomic::Ordering;

use tidelog_messages::protocol::{FindingKind, HealthRequest, Request};
use tidelog_state::channels::ChannelChange;
use tidelog_state::channels::settings::Setting;

use super::*;

const DAY_MS: i64 = 86_400_000;
/// Enough for questions about the time, and for several passes of retention.
const SOME_PASSES: Duration = Duration::from_secs(4);

impl Cluster {
    fn set_clocks(&self, days: [i64; 3]) {
        self.nodes
            .iter()
            .zip(days)
            .for_each(|(node, days)| node.ahead_ms.store(days * DAY_MS, Ordering::Relaxed));
    }

    /// Begins with an empty log that has this setting, and that node 1 leads.
    async fn begin_with_limit(&mut self, setting: Setting, value: i64) -> (GroupId, LogId) {
        self.settings.archived_beyond = None;
        for number in 0..NODES {
            self.start(number).await;
        }

        let (group, log) = self.create_channel().await;
        self.set_limit(log, setting, value).await;
        self.settle(group).await;
        (group, log)
    }

    async fn set_limit(&self, log: LogId, setting: Setting, value: i64) {
        let change = ChannelChange::Settings { set: [(setting, value)].into(), reset: Vec::new() };
        let change = Command::Meta(MetaCommand::ChangeChannel { generation: log.generation, change });
        self.done(GroupId::META, change, |outcome| *outcome == Outcome::Noted).await;
    }

    /// Appends a record through node 1 as soon as it can. Returns how far the stamp is ahead of the true time.
    async fn stamp_error_ms(&self, log: LogId) -> i64 {
        let deadline = self.now() + TIMEOUT;
        loop {
            match self.broker(1).records().produce(log, batch(1)).await {
                Ok(done) => return done.append_time.get() - self.processes.wall().get(),
                Err(error) => assert!(self.now() < deadline, "{error}"),
            }
            self.pause(Duration::from_millis(5)).await;
        }
    }

    fn has_first_record(&self, log: LogId) -> bool {
        self.node(1).log_start(log) == Some(Offset::ZERO)
    }
}

/// Regression: of two clocks the lower one counted, so new records had an age of 8 days. Retention removed them when the
/// third node was back.
#[test]
fn a_clock_that_is_behind_removes_nothing_while_another_node_is_down() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin_with_limit(Setting::RetentionMs, 7 * DAY_MS).await;
        cluster.set_clocks([0, -8, 0]);
        cluster.kill(2);
        cluster.pause(SOME_PASSES).await;
        cluster.stamp_error_ms(log).await;
        cluster.start(2).await;
        cluster.throughout(SOME_PASSES, "the record stays", |cluster| cluster.has_first_record(log)).await;
    });
}

/// Regression: one append with a clock that was 30 days ahead set the time of its log. No segment ended by age for 30
/// days, so the archive got nothing.
#[test]
fn a_clock_that_is_ahead_does_not_reach_the_log_also_after_a_start_without_the_third_node() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin_with_limit(Setting::RetentionMs, 7 * DAY_MS).await;
        cluster.set_clocks([0, 30, 0]);
        assert!(cluster.stamp_error_ms(log).await <= 1_000);
        (0..NODES).for_each(|number| cluster.kill(number));
        cluster.start(1).await;
        cluster.start(0).await;
        assert!(cluster.stamp_error_ms(log).await <= 1_000);
    });
}

/// Regression: both clocks of a suspended leader stood still for 8 days. It stamped a record with its old time, and
/// crashed before it had compared its clock. The next leader removed the record at once.
#[test]
fn a_record_with_the_old_time_of_a_resumed_leader_stays_although_that_leader_crashes() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (group, log) = cluster.begin_with_limit(Setting::RetentionMs, 7 * DAY_MS).await;
        cluster.pause(SOME_PASSES).await;
        let append_time = TimestampMs(cluster.processes.wall().get() - 8 * DAY_MS);
        let append = Command::Append { log, append_time, batch: batch(1) };
        cluster.done(group, append, |outcome| matches!(outcome, Outcome::Appended { .. })).await;
        cluster.kill(1);
        let stays = |cluster: &Cluster| cluster.node(0).log_start(log) == Some(Offset::ZERO);
        cluster.throughout(3 * SOME_PASSES, "the record stays", stays).await;
        assert_eq!(cluster.node(0).time_doubt(), None);
    });
}

/// A leader of release 0.1 may have left such a time.
#[test]
fn a_segment_ends_by_age_although_the_time_of_its_log_is_ahead() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_with_limit(Setting::SegmentMs, 10_000).await;
        let append_time = TimestampMs(cluster.processes.wall().get() + 30 * DAY_MS);
        let append = Command::Append { log, append_time, batch: batch(1) };
        cluster.done(group, append, |outcome| matches!(outcome, Outcome::Appended { .. })).await;

        let is_active = |cluster: &Cluster| {
            tidelog_engine::log::OldSegments::default()
                .active(&cluster.node(1).reader(log).unwrap())
                .is_some()
        };
        cluster.throughout(SOME_PASSES, "the segment is young", is_active).await;
        cluster.wait("the segment ends", |cluster| !is_active(cluster)).await;
    });
}

/// Regression: the time of the cluster followed a jump of all clocks, and retention removed everything.
#[test]
fn a_jump_of_all_clocks_pauses_removal_by_age_until_an_operator_confirms_the_time() {
    Cluster::new(1).play(async |cluster| {
        let (group, log) = cluster.begin_with_limit(Setting::RetentionMs, 2_000).await;
        cluster.set_clocks([8; 3]);
        assert!(cluster.stamp_error_ms(log).await.abs() <= 1_000);
        cluster.throughout(SOME_PASSES, "the record stays", |cluster| cluster.has_first_record(log)).await;
        (0..NODES).for_each(|number| cluster.kill(number));
        for number in 0..NODES {
            cluster.start(number).await;
        }

        cluster.settle(group).await;
        cluster.verdict(0, &[FindingKind::TimeInDoubt]).await;
        assert!(cluster.has_first_record(log));

        cluster.stamp_error_ms(log).await;
        cluster.set_limit(log, Setting::RetentionRecords, 1).await;
        let start = |cluster: &Cluster| cluster.node(1).log_start(log);
        cluster.wait("other limits go on", |cluster| start(cluster) == Some(Offset(1))).await;

        for (days, is_accepted) in [(0, false), (8, true)] {
            let time = TimestampMs(cluster.processes.wall().get() + days * DAY_MS);
            let answer = cluster.broker(2).answer(Request::Health(HealthRequest::ConfirmTime { time })).await;
            assert_eq!(answer.is_ok(), is_accepted, "{answer:?}");
        }
        cluster.verdict(0, &[]).await;
        cluster.wait("the last record expires", |cluster| start(cluster) == Some(Offset(2))).await;
    });
}

/// Regression: a node remembered a jump that was confirmed while it was down. After a restart of the others, removal
/// by age paused again.
#[test]
fn a_node_that_has_missed_a_confirmation_does_not_bring_the_doubt_back() {
    Cluster::new(1).play(async |cluster| {
        cluster.begin_with_limit(Setting::RetentionMs, DAY_MS).await;
        cluster.set_clocks([8; 3]);
        cluster.pause(SOME_PASSES).await;
        cluster.kill(2);

        let time = TimestampMs(cluster.processes.wall().get() + 8 * DAY_MS);
        cluster.broker(0).monitoring().confirm_time(time).await.unwrap();
        (0..NODES).for_each(|number| cluster.kill(number));
        cluster.start(2).await;
        cluster.start(0).await;
        let removes = |node: &NodeHandle| node.expired_before(0) > Some(time);
        cluster.wait("both have the confirmed time", |cluster| cluster.handles().iter().all(removes)).await;
    });
}
