//! The records that the queues must deliver: what was appended to each log, and what the log may have lost since.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};
use tidelog_wire::records::{DELIVER_AT, Record, TransactionEnd};

use crate::oracle::compaction::{Compaction, records};
use crate::oracle::transactions::Transactions;

/// The records of one log.
#[derive(Debug, Default)]
pub(crate) struct WrittenRecords {
    all: BTreeMap<Offset, Record>,
    pub(super) start: Offset,
}

impl WrittenRecords {
    pub(super) fn appended(&mut self, base: Offset, batch: &Bytes) {
        for record in records(batch) {
            let offset = base.plus(record.offset.get());
            self.all.insert(offset, Record { offset, ..record });
        }
    }

    pub(super) fn trimmed(&mut self, start: Offset) {
        self.start = self.start.max(start);
    }
}

/// One log, as all checkers together know it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Log<'a> {
    pub(super) id: LogId,
    pub(super) written: &'a WrittenRecords,
    pub(super) transactions: &'a Transactions,
    pub(super) compaction: &'a Compaction,
}

impl<'a> Log<'a> {
    pub(super) fn record(self, offset: Offset) -> Option<&'a Record> {
        self.written.all.get(&offset)
    }

    pub(super) fn records(self, offsets: Range<Offset>) -> impl Iterator<Item = &'a Record> {
        let from = self.written.all.range(offsets.start..).map(|(_, record)| record);
        from.take_while(move |record| record.offset < offsets.end)
    }

    /// How the transaction of a record has ended. A record without one counts as committed.
    pub(super) fn outcome(self, offset: Offset) -> Option<TransactionEnd> {
        let Transactions { logs, ledger, .. } = self.transactions;
        logs.batch_at(self.id, offset)
            .map_or(Some(TransactionEnd::Committed), |batch| ledger.outcome(batch.transaction))
    }

    /// The log has all its offsets from this one on.
    pub(super) fn intact_from(self) -> Offset {
        self.written.start.max(self.compaction.may_lack(self.id))
    }

    /// Whether retention, a trim or compaction may have removed a record.
    pub(super) fn may_lack(self, offset: Offset) -> bool {
        let compacted = self.compaction.may_lack(self.id);
        let is_obsolete = |record: &Record| {
            record.value.is_none()
                || self.outcome(offset) == Some(TransactionEnd::Aborted)
                || self.records(offset.plus(1)..compacted).any(|later| later.key == record.key)
        };
        offset < self.written.start || offset < compacted && self.record(offset).is_some_and(is_obsolete)
    }
}

/// The value of a record's header.
pub(super) fn header<'a>(record: &'a Record, key: &str) -> Option<&'a str> {
    let found = record.headers.iter().rfind(|header| header.key == key.as_bytes())?;
    std::str::from_utf8(found.value.as_deref()?).ok()
}

/// The delivery time of a record.
pub(crate) fn due(record: &Record) -> Option<TimestampMs> {
    header(record, DELIVER_AT)?.parse().ok().map(TimestampMs)
}
