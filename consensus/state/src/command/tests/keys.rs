//! Golden bytes of the commands for the keys of encryption.

use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::*;
use crate::keys::{KeyChange, LogKey};

pub(super) fn golden() -> Vec<Golden> {
    let master = MasterKeyId(1);
    let key = KeyId(10);
    let log = LogId { generation: Generation(4), partition: Partition(1) };
    let keys = vec![(log.generation, WrappedKey { id: key, number: 0, master, sealed: [7; 72] })];
    let meta = |change| Command::Meta(MetaCommand::ChangeKeys(change));
    let command = LogCommand::UseKey { key, replaces: Some(KeyId(9)) };
    let report = LogKey { key, plain_end: Offset(3) };
    vec![
        case!("format-2", "use-master-key", meta(KeyChange::Use { master, revision: 2 })),
        case!("format-2", "add-keys", meta(KeyChange::Add { revision: 2, keys: keys.clone() })),
        case!("format-2", "wrap-keys", meta(KeyChange::Wrap(keys))),
        case!("format-2", "report-keys", meta(KeyChange::Report(vec![(log, report)]))),
        case!(
            "format-2",
            "seal-users",
            meta(KeyChange::Seal(vec![("alice".to_owned(), UserKeys::default())]))
        ),
        case!("format-2", "retire-master-key", meta(KeyChange::Retire { master })),
        case!("format-2", "use-key", Command::Log { log, command }),
    ]
}
