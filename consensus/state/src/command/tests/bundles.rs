//! Golden bytes of a bundle, and the bundles that no leader makes.

use super::*;

fn append(partition: u32, owner: Option<Owner>, batch_bytes: u32) -> BundledAppend {
    let log = LogId { partition: Partition(partition), ..log() };
    BundledAppend { log, append_time: TimestampMs(1_000 - i64::from(partition)), owner, batch_bytes }
}

fn bundle(appends: &[BundledAppend]) -> Command {
    Command::Bundle { appends: appends.to_vec(), batches: Bytes::from_static(b"firstsecond") }
}

pub(super) fn golden() -> Vec<Golden> {
    vec![case!("format-3", "bundle", bundle(&[append(1, None, 5), append(2, Some(Owner(7)), 6)]))]
}

#[test]
fn a_bundle_with_wrong_lengths_or_a_repeated_log_stops_apply() {
    for (partition, batch_bytes) in [(2, 5), (2, 7), (2, u32::MAX), (1, 6)] {
        let (context, data) = encode(bundle(&[append(1, None, 5), append(partition, None, batch_bytes)]));
        let decoded = decode(GroupId(1), &entry(context, data));
        assert!(matches!(decoded, Err(EntryError::Malformed { .. })), "{decoded:?}");
    }
}

#[test]
fn a_bundle_has_the_earliest_time_of_its_appends() {
    let (context, _) = encode(bundle(&[append(1, None, 5), append(2, None, 6)]));
    assert_eq!(append_time(&context), Some(TimestampMs(998)));
}

#[test]
fn an_append_adds_at_most_the_declared_bytes() {
    let context_bytes = |appends: &[BundledAppend]| encode(bundle(appends)).0.len();
    let added = context_bytes(&[append(1, Some(Owner(7)), 11)]) - context_bytes(&[]);
    assert_eq!(added, BUNDLED_APPEND_BYTES_MAX);
}
