//! Bundles: one raft entry for the small batches of many logs.
//!
//! Raft numbers, encodes, sends, indexes and decodes each entry. For a batch of 1 KiB, that costs more than
//! its append. So small batches share an entry.
//!
//! A bundle means exactly what its appends would mean as consecutive entries. It has at most one batch for
//! each log. So a log has either all or none of its records from a bundle. Recovery and import rely on that.
//!
//! Not here: which proposals share an entry (`tidelog-node`), and a disk that fills up in the middle of a
//! bundle (`crate::logs`).

use bytes::Bytes;
use tidelog_consensus::core::Proposal;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::{LogId, TimestampMs};
use tidelog_wire::lengths::narrow;

use super::{APPEND, APPEND_AS, BUNDLE, Command, Owner, kind_of};

/// Most appends of a bundle.
pub const BUNDLED_APPENDS_MAX: usize = 256;
/// Most bytes that an append adds to the context of its bundle.
pub const BUNDLED_APPEND_BYTES_MAX: usize = 33;

/// An append in a bundle, without its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BundledAppend {
    /// Its log.
    pub log: LogId,
    /// The leader's clock at its proposal.
    pub append_time: TimestampMs,
    /// With an owner it means [`Command::AppendAs`], and otherwise [`Command::Append`].
    pub owner: Option<Owner>,
    /// The length of its batch.
    pub batch_bytes: u32,
}

encode_struct!(BundledAppend { log, append_time, owner, batch_bytes });

impl BundledAppend {
    /// The append in `proposal`. `None` for a command that needs an entry of its own.
    #[must_use]
    pub fn of(proposal: &Proposal) -> Option<Self> {
        let (kind, mut fields) = kind_of(&proposal.context)?;
        if ![APPEND, APPEND_AS].contains(&kind) {
            return None;
        }

        let batch_bytes = u32::try_from(proposal.data.len()).ok()?;
        let command = Command::read_fields(kind, &mut fields).ok()??;
        if let Command::Append { log, append_time, .. } = command {
            return Some(Self { log, append_time, owner: None, batch_bytes });
        }

        let Command::AppendAs { log, append_time, owner, resumes: None, .. } = command else { return None };
        Some(Self { log, append_time, owner: Some(owner), batch_bytes })
    }

    fn command(&self, batch: Bytes) -> Command {
        let Self { log, append_time, .. } = *self;
        match self.owner {
            Some(owner) => Command::AppendAs { log, append_time, owner, resumes: None, batch },
            None => Command::Append { log, append_time, batch },
        }
    }
}

impl Command {
    /// The appends of a bundle, each as a command of its own. Any other command is its own only part.
    #[must_use]
    pub fn into_parts(self) -> Vec<Self> {
        let Self::Bundle { appends, batches } = self else { return vec![self] };
        with_batches(&appends, batches).map(|(append, batch)| append.command(batch)).collect()
    }
}

/// Gives each of the `appends` its part of the `batches`, without a copy.
pub(crate) fn with_batches(
    appends: &[BundledAppend],
    mut batches: Bytes,
) -> impl Iterator<Item = (&BundledAppend, Bytes)> {
    appends.iter().map(move |append| {
        let len = narrow(append.batch_bytes.into()).min(batches.len());
        (append, batches.split_to(len))
    })
}

/// Checks a decoded bundle.
pub(super) fn check(appends: &[BundledAppend], batches: &[u8]) -> Result<(), MalformedField> {
    let declared: u64 = appends.iter().map(|append| u64::from(append.batch_bytes)).sum();
    if narrow(declared) != batches.len() {
        return Err(MalformedField { field: "batch_bytes", problem: "differs from the length of the data" });
    }

    let mut logs: Vec<LogId> = appends.iter().map(|append| append.log).collect();
    logs.sort_unstable();
    if !logs.is_sorted_by(|one, next| one < next) {
        return Err(MalformedField { field: "appends", problem: "has two batches for one log" });
    }
    Ok(())
}

/// Reads only the appends from the context of a bundle. `None` for every other command.
#[must_use]
pub fn bundled_appends(context: &[u8]) -> Option<Vec<BundledAppend>> {
    let (_, mut fields) = kind_of(context).filter(|(kind, _)| *kind == BUNDLE)?;
    let Command::Bundle { appends, .. } = Command::read_fields(BUNDLE, &mut fields).ok()?? else {
        return None;
    };
    Some(appends)
}
