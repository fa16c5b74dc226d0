//! JSON and directories identify a partition log by a short id, such as `orders/3` or `8/3`, which means little
//! to a person. This module words these ids for messages.

/// Turns `orders/3` into ``partition 3 of channel `orders` ``.
pub(crate) fn in_channel(id: &str) -> String {
    id.rsplit_once('/').map_or_else(
        || id.to_owned(),
        |(channel, partition)| format!("partition {partition} of channel `{channel}`"),
    )
}

/// Turns `8/3` into `partition 3 of channel generation 8 (logs/8/3)`, for commands that read files and know no
/// names of channels. The path is the place of the log in a data directory.
pub(crate) fn on_disk(id: &str) -> String {
    id.split_once('/').map_or_else(
        || id.to_owned(),
        |(generation, partition)| {
            format!("partition {partition} of channel generation {generation} (logs/{id})")
        },
    )
}
