//! The check finds each kind of wrong restore, and accepts the right ones.

use bytes::Bytes;

use super::super::model::{Fact, POLICY};
use super::*;

const LOG: LogId = LogId { generation: Generation(7), partition: Partition(0) };

/// Appends records with these numbers. Each has one of three keys.
fn append(model: &mut Model, numbers: Range<i64>) {
    let record = |number: i64| Content {
        timestamp: number,
        key: Some(Bytes::from((number % 3).to_string())),
        value: Some(Bytes::from(number.to_string())),
    };
    model.append(LOG, &numbers.map(record).collect::<Vec<_>>());
}

fn billing() -> Reader {
    Reader::Group("billing".to_owned())
}

/// A cluster with a user, ten records and a commit, and then a backup.
fn backed_up(policy: &str) -> Model {
    let mut model = Model::new();
    let log = Log { positions: [(billing(), (8, "note".to_owned()))].into(), ..Log::default() };
    let settings = [(POLICY.to_owned(), policy.to_owned())].into();
    let logs = [(LOG.partition, log)].into();
    model.now.channels.insert("orders".to_owned(), Channel { generation: LOG.generation, settings, logs });
    model.now.facts.insert(Fact::Password("shop".to_owned()), "secret".to_owned());
    append(&mut model, 0..10);
    model.backups.push(Backup { name: "first".to_owned(), window: 1..2, harms_before: 0, is_deleted: false });
    model
}

/// A restore and its result, which a test can spoil.
struct RestoreCase {
    report: Report,
    observed: Observation,
}

impl RestoreCase {
    /// A right restore of the current state.
    fn of(model: &Model) -> Self {
        let offsets = [0, model.now.channels["orders"].logs[&LOG.partition].end];
        let log = ReportedLog { channel: "orders".to_owned(), offsets, ..ReportedLog::default() };
        let records = [(LOG, model.logs[&LOG].records.clone())].into();
        let report = Report { complete: true, partitions: vec![log], missing: Vec::new() };
        Self { report, observed: Observation { state: model.now.clone(), records } }
    }

    fn records(&mut self) -> &mut Records {
        self.observed.records.get_mut(&LOG).unwrap()
    }

    fn log(&mut self) -> &mut Log {
        self.observed.state.channels.get_mut("orders").unwrap().logs.get_mut(&LOG.partition).unwrap()
    }

    fn without(mut self, offsets: Range<u64>) -> Self {
        self.records().retain(|offset, _| !offsets.contains(offset));
        self
    }

    fn listing_as_lost(mut self, range: [u64; 2]) -> Self {
        self.report.complete = false;
        self.report.partitions[0].lost = vec![range];
        self
    }

    fn as_backup(&self, model: &Model) -> String {
        ExpectedRestore::new(model, model.backups.first()).check(&self.report, &self.observed, &[]).join("; ")
    }

    fn as_newest(&self, model: &Model, archived: Range<u64>) -> String {
        ExpectedRestore::new(model, None).check(&self.report, &self.observed, &[(LOG, archived)]).join("; ")
    }
}

#[test]
fn every_wrong_part_of_a_restored_backup_is_found() {
    let model = backed_up("delete");
    assert_eq!(RestoreCase::of(&model).as_backup(&model), "");
    let finds = |violation: &str, spoil: fn(&mut RestoreCase)| {
        let mut restored = RestoreCase::of(&model);
        spoil(&mut restored);
        let found = restored.as_backup(&model);
        assert!(found.contains(violation), "`{found}` lacks `{violation}`");
    };

    finds("foreign or changed", |it| it.records().get_mut(&3).unwrap().value = None);
    finds("not listed as lost", |it| drop(it.records().remove(&0)));
    finds("channel orders is missing", |it| it.observed.state.channels.clear());
    finds("Password", |it| it.observed.state.facts.clear());
    finds("settings", |it| it.observed.state.channels.get_mut("orders").unwrap().settings.clear());
    finds("billing", |it| it.log().positions.get_mut(&billing()).unwrap().1.clear());
    finds("beyond the end", |it| it.log().positions.get_mut(&billing()).unwrap().0 = 11);
    finds("but the result has", |it| it.log().end = 9);
    finds("contradicts", |it| it.report.missing.push("a group".to_owned()));
}

#[test]
fn a_gap_needs_a_harmed_object_and_must_be_listed() {
    let mut model = backed_up("delete");
    model.harms.push(Harm::Records { log: LOG, offsets: 2..5, is_final: false });
    let gap = |from, to| RestoreCase::of(&model).without(from..to);
    assert_eq!(gap(2, 5).listing_as_lost([2, 5]).as_backup(&model), "");
    assert!(gap(2, 5).as_backup(&model).contains("not listed as lost"));
    assert!(gap(2, 6).listing_as_lost([2, 6]).as_backup(&model).contains("no object of them was harmed"));

    let listed = gap(2, 5).listing_as_lost([2, 5]);
    model.backups[0].harms_before = 1;
    assert!(listed.as_backup(&model).contains("the archive has everything"), "a later backup repairs");
}

#[test]
fn the_newest_state_has_all_archived_records_and_a_backup_no_later_ones() {
    let mut model = backed_up("delete");
    let at_backup = RestoreCase::of(&model);
    append(&mut model, 10..20);
    assert_eq!(at_backup.as_newest(&model, 0..10), "");
    assert!(at_backup.as_newest(&model, 10..20).contains("ignores the archived records"));
    assert_eq!(RestoreCase::of(&model).as_newest(&model, 10..20), "");
    assert!(RestoreCase::of(&model).as_backup(&model).contains("behind 10"));
}

#[test]
fn compaction_excuses_all_but_the_last_record_of_each_key() {
    let model = backed_up("compact");
    assert_eq!(RestoreCase::of(&model).without(0..7).as_backup(&model), "");
    assert!(RestoreCase::of(&model).without(0..8).as_backup(&model).contains("1 records from 7 to 7"));
}

/// The store lost a segment of a backup, and the nodes had compacted it since.
#[test]
fn a_later_compaction_needs_a_harmed_object_and_must_be_listed() {
    let mut model = backed_up("compact");
    let mut restored = RestoreCase::of(&model).without(0..8);
    model.record_moment();
    append(&mut model, 10..11);

    let silent = restored.report.clone();
    let listed = vec!["channel `orders`, partition 0: segments that are compacted up to 11".to_owned()];
    restored.report.complete = false;
    restored.report.missing = listed;
    assert!(restored.as_backup(&model).contains("1 records from 7 to 7"));

    model.harms.push(Harm::Records { log: LOG, offsets: 0..10, is_final: false });
    assert_eq!(restored.as_backup(&model), "");
    restored.report = silent;
    assert!(restored.as_backup(&model).contains("1 records from 7 to 7"));
}

#[test]
fn a_later_trim_excuses_no_record_of_a_backup() {
    let mut model = backed_up("delete");
    let mut restored = RestoreCase::of(&model).without(0..4);
    model.log_mut(LOG).unwrap().start = 4;
    model.record_moment();
    restored.report.partitions[0].removed = vec![[0, 4]];
    assert_eq!(restored.as_newest(&model, 4..10), "");
    assert!(restored.as_backup(&model).contains("4 records from 0 to 3 are missing"));
    assert!(restored.listing_as_lost([0, 4]).as_backup(&model).contains("no object of them was harmed"));
}

#[test]
fn a_damaged_checkpoint_excuses_only_a_restore_that_says_so() {
    let mut model = backed_up("delete");
    model.harms.push(Harm::State { backup: Some("first".to_owned()), is_lost: false });
    let mut restored = RestoreCase::of(&model);
    restored.log().positions.clear();
    assert!(restored.as_backup(&model).contains("billing"));
    restored.report.complete = false;
    restored.report.missing = vec!["group 1".to_owned()];
    assert_eq!(restored.as_backup(&model), "");
}
