//! Filters on a header, and what `retention.finished` keeps of the skipped records.

use tidelog_messages::protocol::FindingKind;

use super::*;
use crate::tests::queue_usage::{finding, no_finding};
use crate::tests::usage::samples;

const FILTER: &str = "share.filter";

impl Jobs {
    /// Appends a compressed batch with one key. Each letter is the header `type` of one record.
    async fn append_types(&self, types: &str, due: Option<i64>) {
        let mut builder = BatchBuilder::new(Codec::Lz4, BuilderLimits::default());
        let due = due.map(|time| time.to_string());
        for letter in types.as_bytes().chunks(1) {
            let mut headers = vec![(&b"other"[..], Some(&b"a"[..])), (&b"type"[..], Some(letter))];
            headers.extend(due.as_ref().map(|time| (DELIVER_AT.as_bytes(), Some(time.as_bytes()))));
            assert_eq!(builder.push(TimestampMs(0), Some(b"key"), None, &headers), Ok(PushOutcome::Taken));
        }
        self.broker.records().produce(self.log, builder.build(None).unwrap().into_bytes()).await.unwrap();
    }

    /// A new group begins at `start`, and accepts the records that it gets.
    async fn work_as(&self, group: &str, filter: &str, start: u64) {
        let queues = self.broker.queues();
        let log = self.log;
        let worker = worker(9);
        queues.configure(group, [(FILTER.to_owned(), Some(filter.to_owned()))].into(), false).await.unwrap();
        queues.subscribe(group, "jobs", vec![(log, Offset(start))]).await.unwrap();

        let limits = TakeLimits { records_max: 100, bytes_max: 1 << 20, wait: PROMPT, asks_in_turn: false };
        let taken = queues
            .take(group, &worker, &[log], limits, queues.pending(), &mut CountingBudget::default())
            .await;
        let ranges = taken.unwrap().logs.remove(0).1.unwrap().ranges.into_iter();
        let all = ranges.map(|range| Acknowledgement { first: range.first, last: range.last, kind: Accept });
        queues.acknowledge(group, &worker, log, all.collect(), None).await.unwrap();
    }

    async fn until_unclaimed(&self, offset: u64) {
        self.until(|info| info.unclaimed == Some(Offset(offset))).await;
    }
}

#[tokio::test]
async fn skipped_records_need_no_worker_and_no_space_and_hold_no_key_back() {
    let jobs = Jobs::start(&[(FILTER, "type=a, b"), ("share.order", "key")]).await;
    for wrong in ["type", "=a", "type=", "type=a,,b"] {
        assert!(jobs.configure(&[(FILTER, wrong)]).await.is_err(), "{wrong}");
    }

    for _ in 0..14 {
        jobs.append_types(&"x".repeat(5_000), None).await;
    }

    jobs.append_types("bA", None).await;
    jobs.append_plain(1).await;
    assert_eq!(jobs.take(&worker(1), 1).await, [(70_000, 1)]);
    assert_eq!(jobs.until(|info| info.ready == 0).await.skipped, 70_002);
    assert_eq!((jobs.stored().records().len(), jobs.stored().filters.applied.len()), (1, 1));
}

#[tokio::test]
async fn delayed_records_and_dead_letters_stay_jobs_under_a_new_filter_and_skipped_ones_stay_skipped() {
    let mut jobs = Jobs::with(LIMITS, &[("delivery.delay.enable", "true")], &[(FILTER, "type=a")]).await;
    jobs.append_types("a", None).await;
    assert_eq!(jobs.take(&worker(1), 1).await, [(0, 1)]);
    jobs.acknowledge(&worker(1), 0, 0, Reject).await.unwrap();
    jobs.append_types("aba", Some(jobs.node.handle().append_time().get() + 3_000)).await;
    jobs.until(|info| info.dead_letters == 1).await;

    let mut taken = jobs.take_within(&worker(1), 10, Duration::ZERO).await;
    assert_eq!(jobs.until(|info| info.ready == 0).await.skipped, 1);

    jobs.configure(&[(FILTER, "type=b")]).await.unwrap();
    jobs.fail_over();
    jobs.append_types("ab", None).await;
    jobs.settle(&[0], DeadLetterAction::Retry).await;
    while taken.len() < 4 {
        let more = jobs.take(&worker(1), 10).await;
        assert!(!more.is_empty(), "{taken:?}");
        taken.extend(more);
    }

    taken.sort_unstable();
    assert_eq!(taken, [(0, 1), (1, 1), (3, 1), (5, 1)]);
    assert_eq!(jobs.until(|info| info.delayed == 0).await.skipped, 2);
}

#[tokio::test]
async fn only_a_group_that_has_finished_a_skipped_record_releases_it() {
    let mut jobs = Jobs::with(LIMITS, &[("retention.finished", "true")], &[(FILTER, "type=a")]).await;
    jobs.append_types("bcbd", None).await;
    jobs.until_unclaimed(0).await;
    jobs.work_as("b", "type=b", 0).await;
    jobs.until_unclaimed(1).await;

    // None of these finishes offset 1, or brings offset 0 back.
    jobs.configure(&[(FILTER, "type=a,c")]).await.unwrap();
    jobs.work_as("late", "", 2).await;
    once_ready(async || jobs.broker.queues().delete("b", None).await).await.unwrap();
    for group in [NAME, "late"] {
        Box::pin(jobs.broker.queues().reset(group, vec![(jobs.log, Offset(4))])).await.unwrap();
    }

    jobs.fail_over();
    jobs.until_unclaimed(1).await;
    let found = finding(&jobs.broker, FindingKind::UnclaimedRecords).await;
    assert_eq!(found.summary, "no share group takes the record at offset 1 of jobs, partition 0");

    jobs.work_as("c", "type=c", 1).await;
    jobs.until(|_| jobs.stored().filters.start().is_none()).await;
    no_finding(&jobs.broker, FindingKind::UnclaimedRecords).await;
    let counted = r#"tidelog_queue_skipped_records{share_group="c",channel="jobs"} "#;
    eventually_async("the metric", async || samples(&jobs.broker, counted).await == ["2"]).await;
}

/// Regression: nothing held a skipped record after its group was reset to an earlier offset and back. The same happened when
/// the group was deleted, and the others had begun behind the record.
#[tokio::test]
async fn an_unclaimed_record_outlasts_resets_and_the_deletion_of_its_group() {
    let jobs = Jobs::with(LIMITS, &[("retention.finished", "true")], &[(FILTER, "type=a")]).await;
    jobs.append_types("acb", None).await;
    jobs.work_as(NAME, "type=a", 0).await;
    jobs.until_unclaimed(1).await;
    for offset in [0, 3] {
        once_ready(async || jobs.broker.queues().reset(NAME, vec![(jobs.log, Offset(offset))]).await)
            .await
            .unwrap();
    }
    jobs.until_unclaimed(1).await;

    jobs.work_as("late", "", 2).await;
    once_ready(async || jobs.broker.queues().delete(NAME, None).await).await.unwrap();
    jobs.until_unclaimed(1).await;
    jobs.work_as("c", "type=c", 1).await;
    jobs.until(|_| jobs.stored().filters.start().is_none()).await;
}
