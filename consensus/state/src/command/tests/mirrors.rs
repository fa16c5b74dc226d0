//! Golden bytes of the commands for mirrors in the catalogue.

use tidelog_messages::protocol::{MirrorSpec, PromotedLog, Promotion, PromotionKind};

use super::*;
use crate::machine::catalogue::tests::creation;
use crate::mirrors::{AdoptedChannel, Cutover, MirrorChange, MirroredChannel, ModeReport, PromotedChannel};

pub(super) fn golden() -> Vec<Golden> {
    let generation = Generation(41);
    let topic = ChannelUuid(7);
    let epoch_base = 100;
    let end = Offset(70);
    let names = || vec!["a".to_owned()];
    let cluster_id = || "c".to_owned();
    let spec = Box::new(MirrorSpec { topics: names(), groups: Vec::new(), acls: true, rate: Some(9) });
    let adopted = vec![AdoptedChannel { generation, revision: 3, topic, epoch_base }];
    let create = MirrorChange::Create { spec, cluster_id: cluster_id(), paused: false, adopted };
    let channels = vec![MirroredChannel { new: creation("a", 1), topic, settings: Default::default() }];
    let change = ChannelChange::Partitions { count: 2 };
    let logs =
        vec![PromotedLog { end: Some(end), source_end: Some(Offset(77)), aborted: 1, ..Default::default() }];
    let promotion = Promotion { kind: PromotionKind::Failover, time: TimestampMs(5), gap: 1000, logs };
    let promote = MirrorChange::Promote {
        channels: vec![PromotedChannel { generation, epoch_base, promotion }],
        is_last: true,
    };
    let recopy = MirrorChange::Recopy { generations: vec![generation], cluster_id: cluster_id() };
    let written = MirrorChange::NoteWritten { ends: vec![(log(), end)], topics: names() };
    let remember = MirrorChange::Remember { released: names(), rules: Vec::new() };
    let cutover = Cutover {
        end,
        chain: Chain(3),
        source_end: Offset(77),
        next: Offset(1077),
        aborted: 1,
        complete_at: None,
    };

    let reports = vec![ModeReport { log: log(), revision: 3, cutover: Some(cutover) }];
    let of = |change| {
        Command::Meta(MetaCommand::ChangeMirror { name: "old".to_owned(), id: 2, change: Box::new(change) })
    };
    vec![
        case!("format-2", "mirror-create", of(create)),
        case!("format-2", "mirror-pause", of(MirrorChange::Pause { paused: true })),
        case!("format-2", "mirror-delete", of(MirrorChange::Delete)),
        case!("format-2", "mirror-add-channels", of(MirrorChange::AddChannels { channels, epoch_base })),
        case!("format-2", "mirror-change-channel", of(MirrorChange::ChangeChannel { generation, change })),
        case!("format-2", "mirror-raise-epochs", of(MirrorChange::RaiseEpochs(vec![(generation, 100)]))),
        case!("format-2", "mirror-note-halted", of(MirrorChange::NoteHalted(vec![generation]))),
        case!("format-2", "mirror-recopy", of(recopy)),
        case!("format-2", "mirror-promote", of(promote)),
        case!("format-2", "mirror-note-written", of(written)),
        case!("format-2", "mirror-remember", of(remember)),
        case!("format-2", "report-modes", Command::Meta(MetaCommand::ReportModes(reports))),
    ]
}
