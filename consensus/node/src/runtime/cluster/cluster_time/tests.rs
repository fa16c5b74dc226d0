use raft::eraftpb::Entry;
use tidelog_state::command::{Command, encode};
use tidelog_wire::fields::Field;
use tidelog_wire::ids::NodeId;

use super::memory::Corrections;
use super::rule::{OtherTime, Reading, Round, TimeDoubt, TimeReport};
use super::*;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;

/// Nodes whose monotonic clocks show the true time.
struct Nodes {
    now: i64,
    /// The error of each clock.
    errors: Vec<i64>,
    running: Vec<Option<TimeState>>,
    saved: Vec<TimeMemory>,
}

impl Nodes {
    fn agreed(count: usize) -> Self {
        let (running, saved) = (0..count).map(|_| (None, TimeMemory::default())).unzip();
        let mut nodes = Self { now: 1_000 * DAY, errors: vec![0; count], running, saved };
        nodes.restart(0..count, 0);
        nodes
    }

    fn moment(&self, node: usize) -> Moment {
        Moment { wall: self.now + self.errors[node], monotonic: self.now }
    }

    fn start(&mut self, node: usize) {
        self.running[node] = Some(TimeState::new(self.saved[node].clone(), self.moment(node)));
    }

    /// Kills all nodes, and starts these after the downtime.
    fn restart(&mut self, nodes: std::ops::Range<usize>, downtime: i64) {
        self.running.fill_with(|| None);
        self.now += downtime;
        nodes.for_each(|node| self.start(node));
        self.pass(0);
    }

    fn all(&self) -> impl Iterator<Item = (usize, &TimeState, Moment)> {
        self.running
            .iter()
            .enumerate()
            .filter_map(|(node, state)| Some((node, state.as_ref()?, self.moment(node))))
    }

    fn round(&self, here: usize) -> Round {
        let readings = self.all().filter(|(node, ..)| *node != here).map(|(node, state, now)| {
            let reading = Reading { report: state.report(now), asked: self.now, answered: self.now };
            (NodeId(node.try_into().unwrap()), reading)
        });
        Round { readings: readings.collect(), nodes: self.errors.len(), is_current: true }
    }

    fn pass(&mut self, ms: i64) {
        self.now += ms;
        for node in (0..self.errors.len()).rev() {
            let round = self.round(node);
            let now = self.moment(node);
            if let Some(state) = &mut self.running[node] {
                state.update(&round, now);
                self.saved[node] = state.memory(now);
            }
        }
    }

    fn confirm(&mut self, error: i64) -> Result<bool, OtherTime> {
        let round = self.round(0);
        let now = self.moment(0);
        let result = self.running[0].as_mut().unwrap().confirm(TimestampMs(self.now + error), &round, now);
        self.pass(0);
        result
    }

    /// Each node stamps and delivers with this error, and removes by age unless it has this doubt.
    #[track_caller]
    fn expect(&self, error: i64, doubt: Option<TimeDoubt>) {
        for (node, state, now) in self.all() {
            let found = [state.for_delivering(now).unwrap(), state.for_stamping(now)];
            let [due, stamp] = found.map(|time| time.get() - self.now - error);
            assert!((-9..=0).contains(&due) && (-9..=1_000).contains(&stamp), "node {node}: {due}, {stamp}");
            assert_eq!((state.doubt(now), state.for_removing(0, now).is_none()), (doubt, doubt.is_some()));
        }
    }

    /// Whether any node would remove a record with this stamp from a channel that keeps records for a day.
    fn removes(&self, stamp: i64) -> bool {
        self.all()
            .any(|(_, state, now)| state.for_removing(DAY.unsigned_abs(), now) > Some(TimestampMs(stamp)))
    }
}

/// A leader whose clock was 8 days behind gave its records an age of 8 days. Then a retention of 7 days
/// removed them seconds after their acknowledgement.
#[test]
fn a_leader_whose_clock_is_behind_appends_no_old_records() {
    let mut nodes = Nodes::agreed(3);
    nodes.errors[0] = -8 * DAY;
    nodes.pass(1_000);
    nodes.expect(0, None);
}

#[test]
fn a_minority_that_boots_with_wrong_clocks_changes_nothing_while_another_node_is_down() {
    for (count, wrong, error) in [(3, 1, DAY), (3, 1, -DAY), (4, 1, DAY), (5, 2, DAY), (5, 2, -DAY)] {
        let mut nodes = Nodes::agreed(count);
        nodes.running[count - 1] = None;
        nodes.errors[..wrong].fill(error);
        (0..wrong).for_each(|node| nodes.start(node));
        nodes.pass(1_000);
        nodes.expect(0, None);
        assert!(nodes.removes(nodes.now - DAY - 100));
    }
}

#[test]
fn a_jump_of_all_clocks_lasts_through_restarts_until_they_return() {
    for (count, error) in (1..=5).flat_map(|count| [(count, DAY), (count, -DAY)]) {
        let mut nodes = Nodes::agreed(count);
        nodes.errors.fill(error);
        nodes.pass(1_000);
        nodes.expect(0, Some(TimeDoubt::Jumped));
        for _ in 0..2 {
            nodes.restart(0..count, if error > 0 { HOUR / 4 } else { 0 });
            nodes.expect(0, Some(TimeDoubt::Jumped));
        }

        nodes.errors.fill(0);
        nodes.pass(1_000);
        nodes.expect(0, None);
    }
}

#[test]
fn downtime_is_no_jump() {
    for count in 1..=3 {
        let mut nodes = Nodes::agreed(count);
        let stamp = nodes.now;
        nodes.restart(0..count, 2 * DAY);
        nodes.expect(0, None);
        assert!(nodes.removes(stamp));
    }
}

#[test]
fn a_confirmation_reaches_all_nodes_and_makes_no_record_older() {
    let mut nodes = Nodes::agreed(3);
    nodes.errors.fill(8 * DAY);
    nodes.pass(1_000);

    let stamp = nodes.now;
    assert!(nodes.confirm(0).is_err(), "no clock shows that time");
    assert_eq!((nodes.confirm(8 * DAY + 30_000), nodes.confirm(8 * DAY)), (Ok(true), Ok(false)));
    nodes.expect(8 * DAY, None);
    nodes.restart(0..3, 23 * HOUR);
    assert!(!nodes.removes(stamp) && nodes.removes(stamp - 2 * HOUR));
    nodes.pass(2 * HOUR);
    assert!(nodes.removes(stamp + 8 * DAY));
}

/// Three nodes see a jump. Two get its confirmation, and stop. Node 2 is down meanwhile, or runs without links.
fn after_missed_confirmation(error: i64, keeps_running: bool) -> Nodes {
    let mut nodes = Nodes::agreed(3);
    nodes.errors.fill(error);
    nodes.pass(1_000);

    let absent = nodes.running[2].take();
    assert_eq!(nodes.confirm(error), Ok(true));
    nodes.restart(2..3, HOUR / 4);
    if keeps_running {
        nodes.running[2] = absent;
    }
    nodes
}

/// Regression: a node that had missed a confirmation brought the doubt back when the others restarted.
#[test]
fn a_node_that_has_missed_a_confirmation_learns_it_from_a_restarted_one() {
    for error in [8 * DAY, -8 * DAY, 120_000] {
        for keeps_running in [false, true] {
            let mut nodes = after_missed_confirmation(error, keeps_running);
            nodes.start(1);
            let round = Round { is_current: false, ..nodes.round(1) };
            let now = nodes.moment(1);
            nodes.running[1].as_mut().unwrap().update(&round, now);
            nodes.pass(1_000);
            nodes.expect(error, None);
            assert!(!nodes.removes(nodes.now - HOUR));
        }
    }
}

#[test]
fn a_missed_confirmation_does_not_cover_the_next_jump() {
    for keeps_running in [false, true] {
        let mut nodes = after_missed_confirmation(8 * DAY, keeps_running);
        nodes.errors.fill(16 * DAY);
        nodes.start(1);
        nodes.pass(1_000);
        assert!(nodes.all().all(|(_, state, now)| state.doubt(now).is_some()));
    }
}

/// Regression: only the largest step forward counted, so a second confirmation removed fresh records.
#[test]
fn steps_forward_add_up() {
    let mut nodes = Nodes::agreed(3);
    let stamp = nodes.now;
    for error in [8 * DAY, 16 * DAY] {
        nodes.errors.fill(error);
        nodes.pass(HOUR);
        assert_eq!(nodes.confirm(error), Ok(true));
    }
    assert!(!nodes.removes(stamp) && nodes.removes(stamp - 23 * HOUR));
}

/// Regression: a node took a clock that had changed again for one that had returned, and delivered records early.
#[test]
fn a_start_with_another_wrong_clock_does_not_end_a_doubt() {
    for (first, second) in [(8, 4), (8, 16), (-8, 8)] {
        let mut nodes = Nodes::agreed(1);
        nodes.errors.fill(first * DAY);
        nodes.pass(1_000);
        nodes.errors.fill(second * DAY);
        nodes.restart(0..1, 0);
        nodes.expect(0, Some(TimeDoubt::Jumped));
    }
}

/// Regression: a node told its guess to the node whose slow clock it came from. Then two clocks seemed to agree.
#[test]
fn a_guess_is_not_passed_on_as_a_clock() {
    let mut nodes = Nodes::agreed(3);
    nodes.errors[0] = -DAY;
    nodes.restart(0..2, 2 * DAY);
    let report = nodes.running[1].as_ref().unwrap().report(nodes.moment(1));
    assert_eq!(report.time, TimestampMs(nodes.now));
}

/// Neither node can know whose clock is right. The one with the wrong clock never comes back.
#[test]
fn two_nodes_that_start_with_different_clocks_take_the_earlier_time_and_keep_its_records() {
    for error in [8 * DAY, -8 * DAY] {
        let mut nodes = Nodes::agreed(3);
        nodes.errors[0] = error;
        nodes.restart(0..2, 10 * DAY);
        nodes.expect(error.min(0), Some(TimeDoubt::Disputed));

        let stamp = nodes.now + error.min(0);
        nodes.restart(1..3, HOUR);
        nodes.expect(0, None);
        assert!(!nodes.removes(stamp));
        nodes.pass(DAY + HOUR);
        assert!(nodes.removes(stamp));
    }
}

#[test]
fn one_of_two_clocks_decides_nothing() {
    let mut nodes = Nodes::agreed(2);
    nodes.errors[0] = DAY;
    nodes.pass(1_000);
    nodes.expect(0, None);
    nodes.running[1] = None;
    nodes.pass(1_000);
    nodes.expect(0, Some(TimeDoubt::Jumped));
}

/// Regression: a node took late answers for the present, and put its time back. The next answers were faster, and a
/// worker got its record before the end of the back-off.
#[test]
fn slow_answers_do_not_put_the_time_back() {
    let mut nodes = Nodes::agreed(3);
    let mut round = nodes.round(0);
    nodes.now += 2_000;
    round.readings.values_mut().for_each(|reading| reading.answered = nodes.now);
    let now = nodes.moment(0);
    nodes.running[0].as_mut().unwrap().update(&round, now);
    nodes.expect(0, None);
}

#[test]
fn merged_corrections_keep_at_least_as_much() {
    let mut memory = TimeMemory::default();
    (1..100).for_each(|at| memory.corrections.add(TimestampMs(10 * at), 1));
    assert!(
        (1..100)
            .all(|at| memory.corrections.lowest_stamp(TimestampMs(10 * at)).get() <= 10 * at - (100 - at))
    );
    assert_eq!(TimeMemory::decode(&memory.encode()), Some(memory));
}

/// Regression: from the 17th step on, the time between two steps counted as skipped. So a small step each night ended
/// removal by age for good.
#[test]
fn many_small_steps_delay_removal_only_by_their_sum() {
    let mut nodes = Nodes::agreed(3);
    for day in 1..=100 {
        nodes.errors.fill(day * 2_000);
        nodes.pass(DAY - day * 1_000);
    }
    for (_, state, now) in nodes.all() {
        for days in [7, 60] {
            let before = state.for_removing((days * DAY).unsigned_abs(), now).unwrap();
            let delay = now.wall - days * DAY - before.get();
            assert!((days * 2_000..=201_000).contains(&delay), "{days} days: {delay} ms");
        }
    }
}

/// Regression: both clocks of a suspended machine stood still while the third node was down. Two nodes were then sure
/// of different times, and one removed the records that the other had just stamped.
#[test]
fn two_nodes_with_different_times_remove_nothing_until_a_clock_or_an_operator_decides() {
    let remedies: [fn(&mut Nodes); 3] =
        [|nodes| nodes.errors[1] = 0, |nodes| nodes.start(2), |nodes| assert_eq!(nodes.confirm(0), Ok(true))];
    for remedy in remedies {
        let mut nodes = Nodes::agreed(3);
        let mut suspended = Nodes::agreed(1);
        suspended.errors[0] = -2 * DAY;
        suspended.saved[0] = TimeMemory::default();
        suspended.restart(0..1, 0);
        nodes.errors[1] = -2 * DAY;
        nodes.running[1] = suspended.running[0].take();
        nodes.running[2] = None;
        nodes.pass(1_000);

        let stamp = nodes.now - 2 * DAY;
        assert!(!nodes.removes(stamp));
        assert!(nodes.all().all(|(_, state, now)| state.doubt(now).is_some()));
        remedy(&mut nodes);
        nodes.pass(1_000);
        nodes.expect(0, None);
        assert!(!nodes.removes(stamp) && nodes.removes(stamp - 2 * DAY));
    }
}

#[test]
fn only_new_records_of_the_current_leader_can_show_that_its_time_is_behind() {
    let clock = Arc::new(crate::runtime::SystemClock::default());
    let append_time = TimestampMs(clock.wall().get() - DAY);
    let log = crate::runtime::one_log::LOG;
    let (context, _) = encode(Command::Append { log, append_time, batch: bytes::Bytes::new() });
    for (term, commit, is_proof) in [(2, 7, false), (3, 6, false), (2, 6, true)] {
        let time = ClusterTime::new(clock.clone(), TimeMemory::default());
        let alone = Round { readings: [].into(), nodes: 1, is_current: true };
        let now = time.lock().1;
        time.lock().0.update(&alone, now);

        let entry = Entry { term: 2, index: 7, context: context.clone().into(), ..Entry::default() };
        time.check_stamps(&Message { term, commit, entries: vec![entry].into(), ..Message::default() });
        let (mut state, now) = time.lock();
        assert_eq!(state.for_removing(0, now).is_none(), is_proof);
        state.update(&alone, now);
        assert_eq!(state.for_removing(HOUR.unsigned_abs(), now).unwrap() <= append_time, is_proof);
    }
}

#[test]
fn format_2_bytes_never_change() {
    let mut corrections = Corrections::default();
    corrections.add(TimestampMs(4), 5);
    let memory = TimeMemory {
        reached: Some(TimestampMs(1)),
        jump_ms: 2,
        doubted: Some(TimestampMs(3)),
        corrections,
        confirmations: 6,
    };

    let bytes = include_bytes!("../../../../testdata/format-2/time.bin");
    assert_eq!(memory.encode(), bytes);
    for at in 0..bytes.len() {
        let mut changed = *bytes;
        changed[at] ^= 4;
        assert_eq!((TimeMemory::decode(&changed), TimeMemory::decode(&bytes[..at])), (None, None));
    }

    let now = Moment { wall: 9, monotonic: 0 };
    let report = include_bytes!("../../../../testdata/format-2/time-report.bin");
    assert_eq!(TimeReport::from_bytes(report), Ok(TimeState::new(memory, now).report(now)));
}
