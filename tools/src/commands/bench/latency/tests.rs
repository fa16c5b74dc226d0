//! Runs schedules against a model of a cluster, in virtual time.

use std::ops::Range;
use std::time::Duration;

use clap::Parser;
use serde_json::Value;

use super::arguments::Latency;
use super::plot;
use super::report::Measurements;
use super::schedule::{Limit, Recorder, Run, Schedule, SendOutcome, Sink, Stage, generate};
use crate::error::{CliError, Result};

/// 1,000 records of warm-up, then 10,000 measured ones.
const SCHEDULE: Schedule = Schedule { rate: 1000, warm_up_seconds: 1, seconds: 10 };

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A cluster that acknowledges a record 1 ms after its turn. Its consumer gets it 1 ms later.
#[derive(Clone, Default)]
struct Model {
    /// Time that the generator needs for a record.
    generator: Duration,
    /// Time that the cluster needs for a record.
    cluster: Duration,
    /// Time that the consumer needs for a record.
    consumer: Duration,
    /// The cluster takes no record during this time.
    stall: Range<Duration>,
    /// The producer has no buffer, so the generator waits until the cluster takes its record.
    blocks: bool,
}

struct FakeSink {
    model: Model,
    deadline: Duration,
    now: Duration,
    cluster_free: Duration,
    consumer_free: Duration,
    acknowledged: Recorder,
    received: Recorder,
}

impl Sink for FakeSink {
    fn now(&self) -> Duration {
        self.now
    }

    fn pause(&mut self, time: Duration) {
        self.now += time;
    }

    fn send(&mut self, number: u64) -> Result<SendOutcome> {
        self.now += self.model.generator;
        let turn = self.now.max(self.cluster_free);
        let turn = if self.model.stall.contains(&turn) { self.model.stall.end } else { turn };
        let waited = if self.model.blocks { turn - self.now } else { Duration::ZERO };
        self.now += waited;
        if self.now > self.deadline {
            return Ok(SendOutcome::TimeUp);
        }

        self.cluster_free = turn + self.model.cluster;
        self.consumer_free = turn.max(self.consumer_free) + self.model.consumer;
        if turn <= self.deadline {
            self.acknowledged.record(number, turn + ms(1));
            self.received.record(number, self.consumer_free + ms(2));
        }
        Ok(SendOutcome::Queued { waited })
    }
}

impl Model {
    fn run(self) -> Run {
        let mut fake = FakeSink {
            model: self,
            deadline: SCHEDULE.length() + ms(30_000),
            now: Duration::ZERO,
            cluster_free: Duration::ZERO,
            consumer_free: Duration::ZERO,
            acknowledged: Recorder::new(SCHEDULE, 0, 1),
            received: Recorder::new(SCHEDULE, 0, 1),
        };

        let (sent, blocked) = generate(SCHEDULE, &mut fake).unwrap();
        let acknowledged = fake.acknowledged.finish();
        let received = fake.received.finish();
        Run { schedule: SCHEDULE, sent, blocked, acknowledged, received }
    }
}

fn reported(run: Run) -> (Measurements, Value) {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        asked: Latency,
    }

    let line = Line::try_parse_from(["latency", "--seconds", "10", "--warm-up-seconds", "1"]).unwrap();
    let measured = Measurements::new(&line.asked, 3, run);
    let json = serde_json::to_value(&measured).unwrap();
    (measured, json)
}

/// A benchmark with coordinated omission would find one slow record if the producer blocks.
#[test]
fn a_stall_shows_in_every_record_that_was_due_during_it() {
    for blocks in [false, true] {
        let run = Model { stall: ms(5000)..ms(6000), blocks, ..Model::default() }.run();

        // The last of these has 1 ms, so no other record is late.
        for above in 0..=1000 {
            let found = run.acknowledged.below(above).unwrap();
            let exact = ms(1001 - above);
            assert!(exact <= found && found <= exact + exact / 100, "{found:?} instead of {exact:?}");
        }

        assert_eq!(run.received.below(0), Some(ms(1002)));
        assert_eq!(run.limit(), None, "the cluster has caught up");
    }
}

#[test]
fn the_percentiles_of_merged_partitions_err_upwards_by_less_than_one_percent() {
    let latency = |number: u64| Duration::from_micros(number * number * 7);
    let last = SCHEDULE.records() - 1;
    let [even, odd] = [0, 1].map(|partition| {
        let mut recorder = Recorder::new(SCHEDULE, partition, 2);
        for number in (u64::from(partition)..=last).step_by(2) {
            recorder.record(number, ms(number) + latency(number));
        }
        recorder.finish()
    });

    let all = even.merge(odd);
    for above in (0..SCHEDULE.measured()).step_by(9) {
        let found = all.below(above).unwrap();
        let exact = latency(last - above);
        assert!(exact <= found && found <= exact + exact / 100, "{found:?} instead of {exact:?}");
    }
    assert_eq!((all.latencies.len(), all.below(0)), (SCHEDULE.measured(), Some(latency(last))));
}

#[test]
fn the_report_leaves_out_the_warm_up_and_percentiles_with_too_few_records() {
    let (measured, json) = reported(Model { stall: ms(0)..ms(900), ..Model::default() }.run());

    let row = &json["latencies"][0];
    assert!(row["operation"] == "end to end" && row["samples"] == 10_000, "{json}");
    assert!(row["p50_us"] == 2000.0 && row["p999_us"] == 2000.0 && row["max_us"] == 2000.0, "{json}");
    assert_eq!(row.get("p9999_us"), Some(&Value::Null), "only one record would be above it");
    assert!(json["due"] == 11_000 && json["acknowledged_per_s"] == 1000.0, "{json}");
    assert_eq!(json["rate_held"], Value::Bool(true));
    assert!(measured.verdict().is_ok());
}

#[test]
fn a_rate_that_is_not_held_is_reported_with_the_part_that_was_too_slow() {
    let fast = Model::default();
    let slow = Duration::from_micros(1050);
    let half = Duration::from_micros(500);
    for (model, limit) in [
        (Model { generator: slow, ..fast.clone() }, Some("generator")),
        (Model { cluster: slow, ..fast.clone() }, Some("cluster")),
        (Model { cluster: slow, generator: half, blocks: true, ..fast.clone() }, Some("cluster")),
        (Model { consumer: slow, ..fast.clone() }, Some("consumers")),
        (Model { generator: half, cluster: half, consumer: half, ..fast }, None),
    ] {
        let (measured, json) = reported(model.run());
        assert_eq!(json["limited_by"].as_str(), limit, "{json}");
        assert_eq!(json["rate_held"], Value::Bool(limit.is_none()));
        assert!(measured.verdict().is_ok(), "all records have arrived: {json}");
    }
}

#[test]
fn a_generator_that_runs_out_of_time_is_not_taken_for_a_slow_cluster() {
    let run = Model { generator: ms(10), ..Model::default() }.run();
    assert_eq!((run.sent.missing(), run.limit()), (6900, Some(Limit::Generator)));
}

/// The records that did arrive were all fast. They alone would give a good p99.
#[test]
fn records_that_never_arrive_fail_the_run_and_rank_above_all_others() {
    for (blocks, never_sent) in [(false, 0), (true, 500)] {
        let model = Model { stall: ms(10_500)..ms(100_000), blocks, ..Model::default() };
        let (measured, json) = reported(model.run());

        assert!(json["never_sent"] == never_sent && json["limited_by"] == "cluster", "{json}");
        let row = &json["latencies"][1];
        assert!(row["p90_us"] == 1000.0 && row["p99_us"].is_null() && row["max_us"].is_null(), "{json}");

        let error = measured.verdict().unwrap_err();
        assert!(
            matches!(error, CliError::RecordsMissing { unacknowledged: 500, unreceived: 500, .. }),
            "{error}"
        );
    }
}

/// Regression: each partition was compared only with itself. With one record each, a growing queue held the rate.
#[test]
fn a_growing_queue_does_not_hold_the_rate_if_each_partition_gets_one_record() {
    let partitions = u32::try_from(SCHEDULE.records()).unwrap();
    let acknowledged = (0..partitions).fold(Stage::empty(SCHEDULE), |all, partition| {
        let mut recorder = Recorder::new(SCHEDULE, partition, partitions);
        recorder.record(partition.into(), 2 * SCHEDULE.length() * partition / partitions);
        all.merge(recorder.finish())
    });
    assert_eq!(Run { acknowledged, ..Model::default().run() }.limit(), Some(Limit::Cluster));
}

#[test]
fn a_repeated_or_foreign_record_does_not_replace_a_missing_one() {
    let mut received = Stage::empty(SCHEDULE);
    for (partition, numbers) in [(0, vec![0, 2, 2, u64::MAX - 1, 6, 4, 9]), (1, vec![1, 3])] {
        let mut recorder = Recorder::new(SCHEDULE, partition, 2);
        for number in numbers {
            recorder.record(number, ms(10));
        }
        received = received.merge(recorder.finish());
    }
    assert_eq!((received.count, received.unexpected), (5, 4));

    let (measured, _) = reported(Run { received, ..Model::default().run() });
    assert!(matches!(measured.verdict(), Err(CliError::GuaranteeBroken { .. })));
}

#[test]
fn the_picture_has_labelled_axes_and_only_supported_percentiles() {
    let run = Model { stall: ms(5000)..ms(6000), ..Model::default() }.run();
    let line = plot::points(&run.acknowledged, SCHEDULE.measured());
    let is_slow = |(one_in, us): &(f64, f64)| (*one_in > 10.0, *us > 1500.0);
    assert!(line.iter().map(is_slow).all(|(above_p90, slow)| above_p90 == slow), "{line:?}");
    assert_eq!(line.last().unwrap().0, 1000.0, "the line ends at p99.9");

    let svg = plot::svg("the title", &run).unwrap();

    let has = |text: &str| svg.lines().any(|line| line == text);
    let texts = ["the title", "percentile (%)", "latency from the due time (ms)", "end to end: max 1002 ms"];
    for text in texts.into_iter().chain(["0", "90", "99", "99.9", "1", "1000"]) {
        assert!(has(text), "{text}: {svg}");
    }

    assert!(!has("99.99") && !svg.contains("did not hold") && svg.ends_with("</style>\n</svg>\n"), "{svg}");
    let colours = svg.split('"').filter(|value| value.starts_with('#'));
    for colour in colours {
        assert!(svg.contains(&format!("[fill='{colour}']")), "{colour} has no dark replacement");
    }
}

#[test]
fn the_picture_of_a_run_without_any_answer_says_so() {
    let run = Model { stall: ms(0)..ms(100_000), ..Model::default() }.run();
    let svg = plot::svg("the title", &run).unwrap();
    assert!(svg.contains("The cluster did not hold this rate."), "{svg}");
    assert!(svg.contains("end to end: 11000 records are missing"), "{svg}");
}
