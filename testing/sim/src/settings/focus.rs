//! Runs that concentrate on one kind of trouble.
//!
//! Some failures matter only in a certain moment, such as a power failure between two steps of a new
//! raft group. In a run with all kinds of faults, the moment is rare, and other faults hide the effect. So
//! most seeds have a [`Focus`]: it repeats one kind of trouble, and leaves out most others. It may add
//! features, and keeps those that the seed has drawn.
//!
//! Not here: the trouble itself (`crate::faults`).

use std::time::Duration;

use tidelog_node::runtime::BackupSchedule;

use super::{BackupSettings, FaultKind, OperatorKind, Settings, TransactionSettings};
use crate::chance::Chance;
use crate::environment::processes::Slowness;

/// The one kind of trouble that a run is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Focus {
    /// Disks refuse operations, one after the other.
    RefusedOperations,
    /// Groups are created. Then the power fails at once, or a machine with a new replica fails.
    NewGroups,
    /// Groups have one replica, and disks with such a group are lost before it has a channel.
    OnlyReplicas,
    /// While a node is down, another machine starts with its id.
    SecondMachine,
    /// Nodes crash while they install snapshots, and may lose the staged files.
    Installations,
    /// Nodes lose their raft log, and their disk refuses to read some checkpoints.
    LostRaftLogs,
    /// A cluster of one node loses the checkpoints or the raft log of one group.
    SingleNode,
    /// Raft logs of single replicas are damaged, and nodes do not get the answers to their requests.
    LostAnswers,
    /// Replicas restart within their nodes, and many messages are late by seconds.
    LateMessages,
    /// The power of all machines fails, and one disk does not survive it.
    DisksInTurn,
    /// Replicas move, and fetch snapshots that are soon outdated. No files may be left over.
    Snapshots,
    /// Segments are damaged, and checkpoints hang while the node repairs them.
    Repairs,
    /// Members change while the state machines of some nodes hang.
    LateApply,
    /// A majority of a group loses its raft logs at once.
    LostMajority,
    /// Members of consumer groups come and go while their coordinators fail.
    Groups,
    /// A node is cut off for longer than the confirmation of its catalogue is valid, and a permission changes.
    CutOff,
    /// Disks become full, also those of a majority.
    FullDisks,
    /// Channels are deleted and created again while producers and groups use them, and leaders change.
    Recreation,
    /// Whole zones lose their power, one after the other. The groups must go on without each of them.
    Zones,
    /// Producers commit and abort many transactions, while leaders change and requests are late.
    Transactions,
    /// Workers of share groups accept, release and reject records, stall and die.
    Queues,
    /// One backup follows the other, while transactions commit and leaders change.
    Backups,
    /// The power of all machines fails, and entries after the checkpoints are damaged on several of them.
    DamagedEntries,
    /// As [`Focus::Zones`], while all disks or all processors are slow.
    SlowMachines,
}

impl Focus {
    /// All kinds.
    pub const ALL: [Self; 24] = [
        Self::RefusedOperations,
        Self::NewGroups,
        Self::OnlyReplicas,
        Self::SecondMachine,
        Self::Installations,
        Self::LostRaftLogs,
        Self::SingleNode,
        Self::LostAnswers,
        Self::LateMessages,
        Self::DisksInTurn,
        Self::Snapshots,
        Self::Repairs,
        Self::LateApply,
        Self::LostMajority,
        Self::Groups,
        Self::CutOff,
        Self::FullDisks,
        Self::Recreation,
        Self::Zones,
        Self::Transactions,
        Self::Queues,
        Self::Backups,
        Self::DamagedEntries,
        Self::SlowMachines,
    ];
}

impl Settings {
    /// Gives most runs a focus. Those with backups or work queues are chosen among the others.
    pub(super) fn focused(self, mut chance: Chance) -> Self {
        // Those about the broker are for one of five of the other runs.
        let [of_nodes @ .., _, _, _, _, _, _, _, _, _, _] = Focus::ALL;
        let of_broker = [Focus::Groups, Focus::Groups, Focus::CutOff, Focus::FullDisks, Focus::Recreation];
        let focus = match chance.one_in(3) {
            true => chance.pick(&of_nodes),
            false => chance.pick(&of_broker).filter(|_| chance.one_in(5)),
        };
        let focus = focus.or_else(|| chance.one_in(12).then_some(Focus::Zones));
        let focus = focus.or_else(|| chance.one_in(6).then_some(Focus::Transactions));
        let Some(focus) = focus else { return self };
        self.only(focus, &mut chance)
    }

    /// Gives one of twelve runs without a focus the focus [`Focus::DamagedEntries`].
    pub(super) fn with_damaged_entries(self, mut chance: Chance) -> Self {
        if chance.one_in(12) && self.focus.is_none() {
            self.only(Focus::DamagedEntries, &mut chance)
        } else {
            self
        }
    }

    /// Gives one of seven runs without a focus the focus [`Focus::Backups`]. Half of the others take one backup, if they
    /// have an archive.
    pub(super) fn with_backups(mut self, mut chance: Chance) -> Self {
        if chance.one_in(7) && self.focus.is_none() {
            return self.only(Focus::Backups, &mut chance).with_schedule(&mut chance);
        }
        if self.archived_beyond.is_some() && chance.one_in(2) {
            self.backups = BackupSettings { count: 1, pause_micros: 4_000_000, new_nodes: 1, schedule: None };
        }
        self
    }

    /// In half of the runs, a schedule takes the place of all but one backup of the tool.
    fn with_schedule(mut self, chance: &mut Chance) -> Self {
        if chance.one_in(2) {
            let every = Duration::from_millis(chance.between(2_000, 4_000));
            let schedule =
                BackupSchedule { every, offset: Duration::ZERO, keep: None, reads_back: !chance.one_in(4) };
            self.backups = BackupSettings { count: 1, schedule: Some(schedule), ..self.backups };
        }
        self
    }

    /// Gives one of ten runs without a focus the focus [`Focus::SlowMachines`].
    pub(super) fn with_slow_machines(self, mut chance: Chance) -> Self {
        if chance.one_in(10) && self.focus.is_none() {
            self.only(Focus::SlowMachines, &mut chance)
        } else {
            self
        }
    }

    /// The run with this focus, and without other trouble.
    fn only(self, focus: Focus, chance: &mut Chance) -> Self {
        let few = Self {
            focus: Some(focus),
            nodes: 3,
            mixes_releases: false,
            data_groups: chance.between(1, 3),
            pause_micros: chance.between(3_000, 15_000),
            faults: Vec::new(),
            entry_damage_micros: 0,
            operator: Vec::new(),
            operator_micros: chance.between(300_000, 1_000_000),
            lingers: false,
            storm_micros: chance.between(6_000_000, 10_000_000),
            ..self
        };
        few.with(focus, chance)
    }

    /// What is special about the runs with this focus.
    fn with(mut self, focus: Focus, chance: &mut Chance) -> Self {
        match focus {
            Focus::RefusedOperations => {
                self.faults = vec![(FaultKind::RefuseDisk, 4), (FaultKind::SlowDisk, 1)];
                self.fault_micros = chance.between(300_000, 900_000);
                self.checkpoint_bytes = chance.between(500, 3_000);
            }
            Focus::NewGroups => {
                self.nodes = chance.between(3, 5);
                self.operator = vec![OperatorKind::AddGroup];
                self.operator_micros = chance.between(1_600_000, 2_000_000);
                self.disk_micros = chance.between(300, 1_000);
            }
            Focus::OnlyReplicas => {
                self.operator = vec![OperatorKind::AddGroup, OperatorKind::Wipe];
                self.admin_micros = chance.between(300_000, 700_000);
                self.storm_micros = chance.between(12_000_000, 18_000_000);
            }
            Focus::SecondMachine => self.storm_micros = chance.between(8_000_000, 14_000_000),
            Focus::Installations => {
                self.nodes = chance.between(1, 2);
                self.data_groups = chance.between(2, 5);
                self.operator = vec![OperatorKind::AddNode];
                self.operator_micros = chance.between(1_000_000, 3_000_000);
            }
            Focus::LostRaftLogs => self.operator = vec![OperatorKind::LoseRaftLog],
            Focus::SingleNode | Focus::LostMajority => {
                self.nodes = if focus == Focus::SingleNode { 1 } else { 3 };
                self.data_groups = chance.between(2, 3);
                self.channels = 3;
                self.admin_micros = 0;
                self.checkpoint_bytes = chance.between(500, 50_000);
                self.storm_micros = chance.between(4_000_000, 8_000_000);
            }
            Focus::LostAnswers => {
                self.operator = vec![OperatorKind::DamageRaftLog];
                self.operator_micros = chance.between(200_000, 500_000);
                self.storm_micros = chance.between(10_000_000, 14_000_000);
                self.network.answer_loss_permille = chance.between(100, 300);
            }
            Focus::LateMessages => {
                self.data_groups = 1;
                self.channels = 1;
                self.partitions = 1;
                self.readers = 12;
                self.current_one_in = 1;
                self.network.late_one_in = chance.between(4, 15);
            }
            Focus::DisksInTurn => self.operator = vec![OperatorKind::ReplaceInTurn],
            Focus::Snapshots => {
                self.operator = vec![OperatorKind::AddNode, OperatorKind::RemoveNode, OperatorKind::AddGroup];
                self.disturb_moves(&[FaultKind::CutLink, FaultKind::RefuseDisk], chance);
                self.lingers = true;
            }
            Focus::LateApply => {
                self.operator = vec![OperatorKind::AddNode, OperatorKind::RemoveNode];
                self.disturb_moves(&[FaultKind::CutLink, FaultKind::CutLink], chance);
                self.little_memory = true;
            }
            Focus::Repairs => {
                self.operator = vec![OperatorKind::DamageSegment];
                self.operator_micros = chance.between(2_000_000, 6_000_000);
                self.pause_micros = chance.between(20_000, 60_000);
                self.storm_micros = 25_000_000;
                // A hold on checkpoints expires after a minute.
                self.calm_micros = 90_000_000;
            }
            Focus::DamagedEntries => self.damage_entries(chance),
            Focus::Zones => self.spread_over_zones(chance),
            Focus::SlowMachines => self.slow_down(chance),
            Focus::Transactions => self.run_transactions(chance),
            Focus::Backups => self.take_backups(chance),
            Focus::Queues => unreachable!("`with_queues` chooses these runs"),
            Focus::Groups | Focus::CutOff | Focus::FullDisks | Focus::Recreation => {
                self.trouble_broker(focus, chance);
            }
        }
        self
    }

    /// What is special about the runs that concentrate on the broker.
    fn trouble_broker(&mut self, focus: Focus, chance: &mut Chance) {
        use FaultKind::{CutPower, FillDisk, Isolate, KillProcess, Pause, StopNode, Transfer};
        self.members = chance.between(2, 3);
        self.fault_micros = chance.between(400_000, 1_500_000);
        self.faults =
            vec![(Transfer, 2), (Pause, 2), (Isolate, 2), (KillProcess, 1), (CutPower, 1), (StopNode, 1)];

        if focus == Focus::FullDisks {
            self.faults = vec![(FillDisk, 6), (KillProcess, 1), (CutPower, 1)];
        } else if focus == Focus::Recreation {
            self.channels = 1;
            self.producers = 3;
            self.in_flight = 5;
            self.admin_micros = chance.between(100_000, 300_000);
            self.corrupt_request_one_in = 10;
        } else {
            self.producers = 1;
            self.readers = 1;
            self.pause_micros = 100_000;
            self.storm_micros = 20_000_000;
            self.partitions = 3;
            self.expiry_micros = 3_600_000_000;
            self.restart_one_in = chance.between(8, 30);
            self.admin_micros *= 4;
        }

        if focus == Focus::CutOff {
            self.has_guest = true;
            self.faults = vec![(Transfer, 1)];
        }
    }

    /// Many transactions in a few logs, so that these have more aborts than they list. Other clients do little.
    fn run_transactions(&mut self, chance: &mut Chance) {
        use FaultKind::{CutAllPower, CutLink, CutPower, Isolate, KillProcess, Pause, SlowDisk, Transfer};
        self.producers = 1;
        self.readers = 1;
        self.pause_micros = 60_000;
        self.expiry_micros = 3_600_000_000;
        self.request_micros = 400_000;
        self.data_groups = chance.between(2, 3);
        self.channels = chance.between(1, 2);
        self.admin_micros = if chance.one_in(4) { chance.between(500_000, 2_000_000) } else { 0 };
        self.late_request_one_in = chance.between(30, 300);
        self.network.loss_permille /= 2;
        self.network.answer_loss_permille = if chance.one_in(2) { chance.between(5, 30) } else { 0 };
        self.network.delay_micros = chance.between(100, 1_000);
        self.disk_micros = chance.between(50, 1_000);
        self.fault_micros = chance.between(600_000, 2_500_000);
        self.faults = vec![(Transfer, 2), (Pause, 2), (Isolate, 2), (CutLink, 1), (SlowDisk, 1)];
        self.faults.extend([(KillProcess, 1), (CutPower, 1), (CutAllPower, 1)]);

        let abort_one_in = chance.between(2, 3);
        let stall_one_in = chance.between(20, 100);
        self.transactions = TransactionSettings {
            clients: 4,
            pause_micros: 20_000,
            abort_one_in,
            stall_one_in,
            clocks_race: false,
        };

        match chance.below(5) {
            0 => self.tombstones_ms = Some(1_000),
            1 => {
                self.archived_beyond = Some(4096);
                self.channels = 1;
                self.partitions = 2;
                self.segment_bytes = 4096;
                self.late_request_one_in = 2_000;
                self.faults = vec![(Transfer, 1)];
                self.transactions.abort_one_in = 2;
                self.transactions.stall_one_in = 200;

                // So searches for the outcomes of archived batches fail.
                self.store_read_fails_one_in = 4;
                self.archive_cache_bytes = 0;
            }
            2 if chance.one_in(2) => {
                self.expiry_micros = 1_500_000;
                self.faults = Vec::new();
                self.transactions.clocks_race = true;
                self.transactions.stall_one_in = 15;
            }
            // Late offsets matter only within their epoch. Faults, stalls and a rival nearly always end it before they arrive.
            2 => {
                self.faults = Vec::new();
                self.admin_micros = 0;
                self.late_request_one_in = 100;
                self.network.loss_permille = 0;
                self.network.answer_loss_permille = 0;
                self.transactions.clients = 2;
                self.transactions.stall_one_in = 200;
            }
            _ => {}
        }
    }

    /// Several backups, while transactions commit in more than one group.
    fn take_backups(&mut self, chance: &mut Chance) {
        use FaultKind::{CutLink, CutPower, Isolate, KillProcess, Pause, SlowDisk, Transfer};
        let new_nodes = if chance.one_in(3) { 3 } else { 1 };
        self.backups = BackupSettings { count: 3, pause_micros: 1_000_000, new_nodes, schedule: None };
        self.archived_beyond.get_or_insert((2 * self.segment_bytes).cast_signed());
        self.data_groups = chance.between(2, 3);
        self.partitions = self.partitions.max(2);
        self.readers = 1;
        self.pause_micros = 60_000;
        self.expiry_micros = 3_600_000_000;

        // Only a run without deletions has offsets in its transactions.
        self.admin_micros = if chance.one_in(2) { chance.between(500_000, 2_000_000) } else { 0 };
        self.network.loss_permille /= 2;
        self.fault_micros = chance.between(1_000_000, 3_000_000);
        self.faults = vec![(Transfer, 3), (Pause, 1), (Isolate, 1), (CutLink, 1), (SlowDisk, 1)];
        self.faults.extend([(KillProcess, 2), (CutPower, 1)]);
        self.transactions = TransactionSettings {
            clients: 3,
            pause_micros: 40_000,
            abort_one_in: 4,
            stall_one_in: 50,
            clocks_race: false,
        };
    }

    /// Many entries after the checkpoints, and crashes that may interrupt their repair.
    fn damage_entries(&mut self, chance: &mut Chance) {
        self.faults =
            vec![(FaultKind::DieInOperation, 2), (FaultKind::CutPower, 1), (FaultKind::Transfer, 1)];
        self.fault_micros = chance.between(1_500_000, 4_000_000);
        self.checkpoint_bytes = chance.between(4_000, 50_000);
        self.storm_micros = chance.between(10_000_000, 14_000_000);
        self.expiry_micros = 3_600_000_000;
    }

    /// Three to six nodes in three zones, also in zones of different sizes. No channel is deleted or has one replica.
    fn spread_over_zones(&mut self, chance: &mut Chance) {
        let layouts = [("abc", 3), ("aabc", 4), ("aabbc", 5), ("aabbc", 5), ("aaabc", 5), ("aabbcc", 6)];
        (self.zones, self.nodes) = chance.pick(&layouts).unwrap_or(("abc", 3));
        self.admin_micros = 0;
        self.pause_micros = 30_000;
        self.storm_micros = 16_000_000;
    }

    /// A vote or a pause takes about as long as the longest election timeout of fast machines, or longer. Clients are patient.
    fn slow_down(&mut self, chance: &mut Chance) {
        self.spread_over_zones(chance);
        let micros = chance.between(400_000, 700_000);
        self.slowness =
            Some(if chance.one_in(2) { Slowness::Disks { micros } } else { Slowness::Processors { micros } });
        self.tolerates_pauses = true;
        self.request_micros = 2_500_000;
        self.expiry_micros = 3_600_000_000;
        self.pause_micros = 150_000;
        self.storm_micros = 35_000_000;
    }

    /// Frequent changes of leaders while replicas move, and these faults.
    fn disturb_moves(&mut self, others: &[FaultKind], chance: &mut Chance) {
        self.faults = vec![(FaultKind::Transfer, 2), (FaultKind::KillProcess, 1)];
        self.faults.extend(others.iter().map(|kind| (*kind, 1)));
        self.fault_micros = chance.between(200_000, 600_000);
    }
}
