//! The commands of apply version 2.

use tidelog_engine::replica::EntryId;
use tidelog_messages::protocol::ArchivedAccess;
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};
use tidelog_wire::ids::ProducerId;
use tidelog_wire::records::TransactionEnd::{Aborted, Committed};

use super::*;
use crate::cluster::BalanceChange;
use crate::logs::tests::idempotency::{BOB, key};
use crate::splits::{Split, SplitPlan};
use crate::test_transactions::{TIME, permit, run};
use crate::transactions::{EndRule, TransactionScope};

pub(super) fn golden() -> Vec<Golden> {
    let permit = Box::new(Permit { follows_abort: true, confirmed_at: RaftIndex(40), ..permit(7, 10) });
    let offset = ConsumerOffset {
        offset: Offset(12).into(),
        leader_epoch: LeaderEpoch(-1),
        metadata: "note".to_owned(),
    };
    let set = vec![(log(), ConsumerOffset { leader_epoch: ConsumerOffset::COPIED, ..offset.clone() })];
    let copy = ConsumerCommand::Copy { name: "billing".to_owned(), claim: 7, set, remove: Vec::new() };
    let name = "billing".to_owned();
    let set = vec![(log(), offset)];
    let command = ConsumerCommand::Stage { name, claim: 7, permit: permit.clone(), set };
    let finish = TransactionCommand::Finish(permit.transaction.decision(Committed, TIME));
    let copied =
        TransactionCommand::EndCopied { log: log(), producer: ProducerId(7), end: Aborted, time: TIME };
    let batch = Bytes::from_static(b"a batch as it came");
    let owner = Owner::of(&"user:alice".parse().unwrap());
    let owned =
        Command::AppendAs { log: log(), append_time: TIME, owner, resumes: Some(true), batch: batch.clone() };
    let evict = Command::Log { log: log(), command: LogCommand::EvictProducers { below: Offset(12) } };
    let append = Command::AppendInTransaction {
        log: log(),
        append_time: TIME,
        owner,
        permit,
        resumes: Some(true),
        batch,
    };

    let acl = Acl::allow(
        "user:alice".parse().unwrap(),
        "transaction:billing-*".parse().unwrap(),
        Operation::parse_list("write,describe").unwrap(),
    );
    let rule = AccessChange::Copy { mirror: "old".to_owned(), rule: acl.clone() };
    let of_participants = vec![
        case!("format-2", "copy-offsets", Command::Consumers { term: Term(3), command: copy }),
        case!("format-2", "copy-rule", Command::Meta(MetaCommand::ChangeAccess(rule))),
        case!("format-2", "append-in-transaction", append),
        case!("format-2", "append-as", owned),
        case!("format-2", "evict-producers", evict),
        case!("format-2", "stage-offsets", Command::Consumers { term: Term(3), command }),
        case!("format-2", "finish-transaction", Command::Transactions(finish)),
        case!("format-2", "end-copied", Command::Transactions(copied)),
        case!(
            "format-2",
            "allow-transaction",
            Command::Meta(MetaCommand::ChangeAccess(AccessChange::Allow(acl)))
        ),
    ];

    let archive = Command::Meta(MetaCommand::UseArchive { url: "file:///a".to_owned() });
    let name = Command::Meta(MetaCommand::NameCluster { name: "prod".parse().unwrap(), only_first: true });
    [
        of_participants,
        golden_of_coordinators(),
        golden_of_quotas(),
        golden_of_splits(),
        golden_of_balance(),
        golden_of_keys(),
        vec![case!("format-2", "use-archive", archive), case!("format-2", "name-cluster", name)],
    ]
    .concat()
}

fn golden_of_keys() -> Vec<Golden> {
    let log = log();
    let owner = BOB;
    let key = key(7);
    let batch = Bytes::from_static(b"a batch as it came");
    vec![
        case!("format-2", "append-once", Command::AppendOnce { log, append_time: TIME, owner, key, batch }),
        case!("format-2", "reserve-key", Command::ReserveKey { log, owner, key }),
        case!("format-2", "expire-keys", Command::ExpireKeys { last: RaftIndex(40) }),
    ]
}

fn golden_of_balance() -> Vec<Golden> {
    let group = GroupId(2);
    let replica = ReplicaId(7);
    let node = NodeId(4);
    let change = |change| Command::Meta(MetaCommand::ChangeBalance(change));
    let of_group = MetaCommand::SetReplication { group, copies: 1, staying: [replica].into() };
    let of_channel = MetaCommand::ChangeChannel {
        generation: Generation(41),
        change: ChannelChange::Replicas { count: 5 },
    };

    vec![
        case!("format-2", "pause-balance", change(BalanceChange::Pause { paused: true })),
        case!(
            "format-2",
            "limit-copies",
            change(BalanceChange::LimitCopies { bytes_per_second: Some(1 << 20) })
        ),
        case!("format-2", "rebuild-after", change(BalanceChange::RebuildAfter { ms: None })),
        case!("format-2", "keep-leaders-off", change(BalanceChange::KeepLeadersOff { node, off: true })),
        case!(
            "format-2",
            "prefer-leaders",
            Command::Meta(MetaCommand::PreferLeaders([(group, node)].into()))
        ),
        case!(
            "format-2",
            "move-replica",
            Command::Meta(MetaCommand::MoveReplica { group, replica, to: node })
        ),
        case!("format-2", "set-replication", Command::Meta(of_group)),
        case!("format-2", "change-replicas", Command::Meta(of_channel)),
    ]
}

fn golden_of_splits() -> Vec<Golden> {
    let logs = [LogId { generation: Generation(7), partition: Partition(1) }].into();
    let group = GroupId(2);
    let plan = SplitPlan { child: GroupId(5), replication: Replication::Fixed(3), logs };
    let entry = EntryId { index: RaftIndex(40), term: Term(2) };
    let split = Split { plan: plan.clone(), entry, voters: [(ReplicaId(1), NodeId(0))].into() };
    vec![
        case!("format-2", "split", Command::Split(plan.clone())),
        case!("format-2", "plan-split", Command::Meta(MetaCommand::PlanSplit { group, plan })),
        case!("format-2", "report-split", Command::Meta(MetaCommand::ReportSplit { group, split })),
    ]
}

fn golden_of_quotas() -> Vec<Golden> {
    let rates = Rates { produce: Some(1000), consume: None };
    let change = QuotaChange::replace(Entity::of_texts(Some("alice"), Some("*")), rates);
    let command = Command::Meta(MetaCommand::ChangeAccess(AccessChange::ChangeQuota(change)));
    let item = ArchivedAccess::Quota { entity: Entity::of_texts(Some("alice"), Some("*")), rates };
    let restore = Command::Meta(MetaCommand::ChangeAccess(AccessChange::Restore(item)));
    vec![case!("format-2", "change-quota", command), case!("format-2", "restore-access", restore)]
}

fn golden_of_coordinators() -> Vec<Golden> {
    let id = || "billing-1".to_owned();
    let producer = run(7, 3);
    let spare = Some(ProducerId(99));
    let time = TIME;
    let joined = TransactionScope {
        logs: [(log(), GroupId(2))].into(),
        consumers: [("billing".to_owned(), GroupId(3))].into(),
    };
    let owner = Some(Principal::User("bob".to_owned()));
    let init =
        TransactionCommand::Init { id: id(), owner, named: Some(producer), timeout_ms: 60_000, spare, time };
    let end = |end, rule, spare| TransactionCommand::End { id: id(), producer, end, rule, spare, time };
    let entry = Command::Transactions;

    vec![
        case!("format-2", "init-transactions", entry(init)),
        case!(
            "format-2",
            "join-transaction",
            entry(TransactionCommand::Join { id: id(), producer, joined, time })
        ),
        case!("format-2", "end-by-number", entry(end(Committed, EndRule::ByNumber(Some(10)), None))),
        case!("format-2", "end-by-epoch", entry(end(Aborted, EndRule::ByEpoch, spare))),
        case!(
            "format-2",
            "abort-transaction",
            entry(TransactionCommand::Abort { id: id(), number: 10, spare, time })
        ),
        case!("format-2", "transaction-done", entry(TransactionCommand::Done { id: id(), number: 10 })),
        case!("format-2", "age-transactions", entry(TransactionCommand::Age { hour: 5, hours_kept: 168 })),
        case!("format-2", "hold-commits", entry(TransactionCommand::Hold { token: 77 })),
        case!("format-2", "release-commits", entry(TransactionCommand::Release { token: 77 })),
    ]
}

/// Release 0.1 halts a replica at an entry that it cannot decode.
#[test]
fn each_new_command_waits_for_apply_version_2() {
    for (name, _, command) in golden() {
        assert_eq!(command.since(), 2, "{name}");
    }
}
