//! Golden bytes of the commands for cluster settings and scheduled backups.

use super::*;
use crate::cluster::scheduled_backups;
use crate::cluster::settings::{SettingsChange, Values};

pub(super) fn golden() -> Vec<Golden> {
    let meta = |change| Command::Meta(MetaCommand::ChangeSettings(change));
    let values = || Values::from([("archive.url".to_owned(), "s3://logs".to_owned())]);
    let file = SettingsChange::ShareFile { giver: Incarnation(9), values: values() };
    vec![
        case!("format-3", "begin-trial", meta(SettingsChange::BeginTrial { token: 7, revision: 2 })),
        case!("format-3", "cancel-trial", meta(SettingsChange::CancelTrial { token: 7 })),
        case!("format-3", "set-cluster-settings", meta(SettingsChange::Set { token: 7, values: values() })),
        case!("format-3", "share-file", meta(file)),
        case!("format-3", "report-backups", Command::Meta(scheduled_backups::tests::sample())),
    ]
}
