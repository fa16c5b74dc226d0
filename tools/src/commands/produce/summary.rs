//! Counts acknowledged records and formats the summary.

use serde::Serialize;
use tidelog_wire::ids::{Offset, Partition};

use crate::output::{Answer, Failure, row, table};

/// The result of `produce`: the acknowledged records, also after a failure.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    /// Number of acknowledged records.
    pub(crate) records: u64,
    /// Bytes of their values.
    pub(crate) bytes: u64,
    /// Lowest acknowledged offset of all partitions.
    pub(crate) first_offset: Option<Offset>,
    /// Highest acknowledged offset of all partitions.
    pub(crate) last_offset: Option<Offset>,
    /// Number of repeated requests.
    pub(crate) retries: u64,
    pub(crate) seconds: f64,
    /// The counts of each partition, if there are several.
    #[serde(skip_serializing_if = "is_one")]
    pub(crate) partitions: Vec<PartitionSummary>,
    /// After the conflict of a conditional append, the offset at which the partition ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<Offset>,
    /// Why some records were not acknowledged, and their outcome.
    #[serde(flatten)]
    pub(crate) failure: Option<Failure>,
    /// Whether a record that was not acknowledged may be in the log.
    #[serde(skip)]
    pub(crate) has_unknown: bool,
}

/// The acknowledged records of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct PartitionSummary {
    pub(crate) partition: Partition,
    pub(crate) records: u64,
    pub(crate) first_offset: Offset,
    pub(crate) last_offset: Offset,
}

fn is_one(partitions: &[PartitionSummary]) -> bool {
    partitions.len() <= 1
}

impl Summary {
    /// Counts an acknowledged record whose value has `bytes` bytes.
    pub(crate) fn acknowledged(&mut self, partition: Partition, offset: Offset, bytes: u64) {
        self.records += 1;
        self.bytes += bytes;
        self.first_offset = Some(self.first_offset.map_or(offset, |first| first.min(offset)));
        self.last_offset = self.last_offset.max(Some(offset));

        let at = self.partitions.partition_point(|sum| sum.partition < partition);
        if let Some(sum) = self.partitions.get_mut(at).filter(|sum| sum.partition == partition) {
            sum.records += 1;
            sum.first_offset = sum.first_offset.min(offset);
            sum.last_offset = sum.last_offset.max(offset);
        } else {
            let new = PartitionSummary { partition, records: 1, first_offset: offset, last_offset: offset };
            self.partitions.insert(at, new);
        }
    }
}

impl Answer for Summary {
    fn text(&self) -> String {
        let mut text = format!(
            "{} records ({} bytes) acknowledged in {:.2} s, {} retries",
            self.records, self.bytes, self.seconds, self.retries
        );
        match (self.partitions.as_slice(), self.first_offset, self.last_offset) {
            ([], ..) | (_, None, _) | (_, _, None) => {}
            ([_], Some(first), Some(last)) => text.push_str(&format!(", offsets {first} to {last}")),
            (several, ..) => {
                let rows = several.iter().map(
                    |PartitionSummary { partition, records, first_offset, last_offset }| {
                        row(&[partition, records, first_offset, last_offset])
                    },
                );
                text.push('\n');
                text.push_str(&table(&["partition", "records", "first", "last"], rows));
            }
        }

        if self.failure.is_some() && self.records > 0 {
            text.push_str(
                "\nThese records are stored. The error is about the others: if you send the same input again, \
                 these are stored twice.",
            );
        }
        if self.has_unknown {
            text.push_str(
                "\nThe outcome of the records in flight is unknown: they may be stored. Check with `tidelog consume` \
                 before you send them again.",
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use tidelog_client::Outcome;

    use tidelog_wire::codes::ErrorText;

    use super::*;

    #[test]
    fn the_json_for_one_partition_has_exactly_the_documented_keys() {
        let mut summary = Summary { retries: 1, seconds: 1.5, ..Summary::default() };
        (0..3).for_each(|offset| summary.acknowledged(Partition(0), Offset(offset), 5));
        let json = serde_json::to_value(summary).unwrap();
        let expected = serde_json::json!({
            "records": 3, "bytes": 15, "first_offset": 0, "last_offset": 2, "retries": 1, "seconds": 1.5
        });
        assert_eq!(json, expected);
    }

    #[test]
    fn without_acknowledged_records_there_are_no_offsets_but_a_reason() {
        let failure = Failure::of_part(&ErrorText::plain("no node answers"), Outcome::NotCommitted);
        let summary = Summary { failure: Some(failure), ..Summary::default() };
        let json = serde_json::to_value(summary).unwrap();
        assert_eq!(json.get("first_offset"), Some(&serde_json::Value::Null));
        assert_eq!(json.get("error").unwrap(), "no node answers");
        assert_eq!(json.get("outcome").unwrap(), "not_committed");
    }

    /// Regression: one partition had no leader. The error said "nothing was done: try again", and a second run
    /// stored the records of the other partitions twice.
    #[test]
    fn a_failure_after_some_records_warns_of_duplicates() {
        let failure = Failure::of_part(&ErrorText::plain("no leader"), Outcome::NotCommitted);
        let mut summary = Summary { failure: Some(failure), ..Summary::default() };
        assert!(!summary.text().contains("twice"));
        summary.acknowledged(Partition(0), Offset(0), 1);
        assert!(summary.text().contains("twice"), "{}", summary.text());
    }

    /// Regression: Ctrl-C ended the wait for a majority. Only the JSON said that the records may be stored.
    #[test]
    fn the_text_says_if_the_outcome_is_unknown() {
        assert!(!Summary::default().text().contains("unknown"));
        assert!(Summary { has_unknown: true, ..Summary::default() }.text().contains("unknown"));
    }

    #[test]
    fn several_partitions_are_listed_separately() {
        let mut summary = Summary::default();
        for (partition, offset) in [(1, 7), (0, 0), (1, 8)] {
            summary.acknowledged(Partition(partition), Offset(offset), 1);
        }

        let json = serde_json::to_value(summary).unwrap();
        assert_eq!(json.pointer("/partitions/1/first_offset").unwrap(), 7);
        assert_eq!(json.pointer("/last_offset").unwrap(), 8);
    }
}
