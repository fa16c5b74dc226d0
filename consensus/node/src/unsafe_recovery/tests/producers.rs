//! Recovery of a single node whose idempotent producers are only in frames.

use bytes::Bytes;
use raft::eraftpb::Entry;
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_state::command::Owner;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{Chain, ProducerId};

use super::transactions::{LOG, apply, commit, damage_checkpoints, with_channel};
use super::*;

const BOB: Owner = Owner(1);
const EVE: Owner = Owner(2);

fn batch(first_sequence: i32, value: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(NOW, None, Some(value.as_bytes()), &[]), Ok(PushOutcome::Taken));
    builder.build(Some(ProducerStamp { id: ProducerId(7), epoch: 0, first_sequence })).unwrap().into_bytes()
}

fn append(owner: Owner, sequence: i32, value: &str) -> Command {
    Command::AppendAs { log: LOG, append_time: NOW, owner, resumes: None, batch: batch(sequence, value) }
}

/// The outcomes of `next` after two recoveries of `history`: one without the raft log, and one without checkpoints.
fn after_recoveries(history: &[Command], next: &Command) -> [Outcome; 2] {
    [false, true].map(|loses_checkpoints| {
        let (_dir, data, storage) = formatted(&[GROUP]);
        let engine = || Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
        let checkpoint = |machines: &mut Machines| {
            machines.checkpoint_job(GROUP, machines.applied(GROUP).unwrap()).unwrap().run().unwrap();
        };
        let mut machines = with_channel(&engine());

        if loses_checkpoints {
            apply(&mut machines, history.to_vec());
            checkpoint(&mut machines);
            damage_checkpoints(&storage, &data);
        } else {
            checkpoint(&mut machines);
            apply(&mut machines, history.to_vec());
        }

        drop(machines);
        accept_loss(&storage, &data, NOW).unwrap();

        let mut machines = Machines::open(engine(), &[GROUP]).unwrap();
        let EntryId { index, term } = machines.applied(GROUP).unwrap();
        let index = index.get() + 1;
        let (context, data) = command::encode(next.clone());
        let entry = Entry { index, term: term.get(), context: context.into(), data, ..Entry::default() };
        let entries =
            vec![CommittedEntry { index: RaftIndex(index), term, token: None, members: None, entry }];
        machines.apply(ApplyTask { group: GROUP, entries }).outcomes.pop().unwrap().1
    })
}

/// Regression: frames name no owner. After a recovery, the batch of one principal made the next one of another count as
/// a duplicate, which was acknowledged and not stored.
#[test]
fn only_the_same_records_are_a_retry_of_a_batch_in_a_frame() {
    let history = [append(BOB, 0, "ordered"), append(EVE, 0, "forged"), append(EVE, 1, "forged")];
    for retry in after_recoveries(&history, &append(BOB, 0, "ordered")) {
        assert!(
            matches!(retry, Outcome::Appended { base_offset: Offset(0), duplicate: true, .. }),
            "{retry:?}"
        );
    }
    for new in after_recoveries(&history, &append(BOB, 1, "paid")) {
        assert!(matches!(new, Outcome::Refused(Refusal::OutOfOrderSequence { .. })), "{new:?}");
    }
}

/// Regression: a recovery took the producer ids in imported batches for those of this cluster. The first batch of a
/// producer with such an id counted as a duplicate.
#[test]
fn a_copied_batch_gets_no_producer() {
    let base = Offset(0);
    let chain = Chain(0);
    let copy =
        Command::Copy { log: LOG, append_time: NOW, base, chain, after: None, batch: batch(0, "paid") };
    for new in after_recoveries(&[copy], &append(BOB, 0, "paid")) {
        assert!(matches!(new, Outcome::Appended { base_offset: Offset(1), duplicate: false, .. }), "{new:?}");
    }
}

/// Regression: a rebuilt checkpoint judged the later entries with other producers than the node had had. Their replay
/// refused acknowledged batches, and the recovery reported no loss of records.
#[test]
fn a_rebuilt_checkpoint_takes_the_frames_only_if_a_replay_would_change_them() {
    for (before, is_skipped) in [(append(BOB, 0, "ordered"), false), (append(EVE, 0, "forged"), true)] {
        let (_dir, data, storage) = formatted(&[GROUP]);
        let open_engine = || Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
        let engine = open_engine();
        let mut machines = with_channel(&engine);
        let mut entries = apply(&mut machines, vec![before]);
        machines.checkpoint_job(GROUP, machines.applied(GROUP).unwrap()).unwrap().run().unwrap();
        entries.extend(apply(&mut machines, vec![append(BOB, 0, "ordered"), append(BOB, 1, "paid")]));
        commit(&storage, &engine, entries);
        drop((machines, engine));
        damage_checkpoints(&storage, &data);

        assert_eq!(open(&storage, &data, NOW).unwrap().1.skipped.contains_key(&GROUP), is_skipped);
        accept_loss(&storage, &data, NOW).unwrap();
        let machines = Machines::open(open_engine(), &[GROUP]).unwrap();
        assert!(!is_skipped || machines.readers().reader(LOG).unwrap().end() == Offset(3));
    }
}

/// Regression: one append with an idempotency key made a recovery skip all entries after a rebuilt checkpoint. That lost
/// the acknowledged records that only the raft log had.
#[test]
fn appends_with_idempotency_keys_are_replayed_unless_that_contradicts_the_frames() {
    let once = |id: u8| {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(builder.push(NOW, None, None, &[]), Ok(PushOutcome::Taken));
        let key = IdempotencyKey { id: [id; 16], content: 9, partitions: 1 };
        let batch = builder.build(None).unwrap().into_bytes();
        Command::AppendOnce { log: LOG, append_time: NOW, owner: BOB, key, batch }
    };

    let is_skipped = |repeated| {
        let (_dir, data, storage) = formatted(&[GROUP]);
        let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
        let mut machines = with_channel(&engine);
        let mut entries = apply(&mut machines, vec![once(1)]);
        machines.checkpoint_job(GROUP, machines.applied(GROUP).unwrap()).unwrap().run().unwrap();
        entries.extend(apply(&mut machines, vec![once(2), once(repeated), once(3)]));
        assert_eq!(machines.readers().reader(LOG).unwrap().end(), Offset(3));

        // This entry has no frame.
        let last = entries.last().unwrap().clone();
        let (context, bytes) = command::encode(once(4));
        entries.push(Entry { index: last.index + 1, context: context.into(), data: bytes, ..last });
        commit(&storage, &engine, entries);
        drop((machines, engine));
        damage_checkpoints(&storage, &data);

        open(&storage, &data, NOW).unwrap().1.skipped.contains_key(&GROUP)
    };

    assert!(!is_skipped(2));
    // On the same thread, raft-engine 0.4.2 would return the entries of the first raft log from its cache.
    assert!(std::thread::scope(|scope| scope.spawn(|| is_skipped(1)).join().unwrap()));
}

/// A recovery that took a refused append for a stored one would skip the entries that only the raft log has.
#[test]
fn conditional_appends_are_replayed_with_their_conflicts() {
    let append_if = |end: u64, sequence: i32| Command::AppendIf {
        log: LOG,
        append_time: NOW,
        owner: BOB,
        end: Offset(end),
        key: None,
        resumes: None,
        batch: batch(sequence, "paid"),
    };

    let (_dir, data, storage) = formatted(&[GROUP]);
    let engine = Engine::open(Arc::clone(&storage), &data, Options::new(NOW)).unwrap();
    let mut machines = with_channel(&engine);
    let mut entries = apply(&mut machines, vec![append_if(0, 0)]);
    machines.checkpoint_job(GROUP, machines.applied(GROUP).unwrap()).unwrap().run().unwrap();

    let mut without_producer = append_if(0, 0);
    if let Command::AppendIf { batch, .. } = &mut without_producer {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(builder.push(NOW, None, None, &[]), Ok(PushOutcome::Taken));
        *batch = builder.build(None).unwrap().into_bytes();
    }

    entries.extend(apply(&mut machines, vec![without_producer, append_if(1, 1)]));
    assert_eq!(machines.readers().reader(LOG).unwrap().end(), Offset(2));
    commit(&storage, &engine, entries);
    drop((machines, engine));
    damage_checkpoints(&storage, &data);

    assert!(!open(&storage, &data, NOW).unwrap().1.skipped.contains_key(&GROUP));
}
