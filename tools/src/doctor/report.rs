//! The result of the doctor, as text and as JSON.

use serde::{Serialize, Serializer};
use tidelog_messages::protocol::{Finding, FindingKind, Level, LossBudget, NextStep};
use tidelog_wire::ids::{NodeId, TimestampMs};

use crate::commands::health::text::{self, field};
use crate::output::{Answer, printable};
use crate::times::now;

/// Most lines of evidence of one finding.
const EVIDENCE_MAX: usize = 20;

/// What a finding of the doctor itself is about. `docs/operations/doctor.md` lists the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    BadProfile,
    NoAnswer,
    NodeDown,
    AddressUnreachable,
    ReplicasDiffer,
    QueueStalled,
    BadConfiguration,
    BadCertificate,
    CertificateExpiring,
    MasterKeyMissing,
    PortInUse,
    DirectoryInUse,
    NoPermission,
    OpenToOthers,
    DiskFull,
    ReadErrors,
    NoDirectory,
    IdentityDamaged,
    WrongDirectory,
    LostState,
    DamagedRecords,
    DamagedFiles,
    CheckFailed,
}

impl Kind {
    /// Whether the node can return only with an empty data directory.
    pub(super) const fn loses_disk(self) -> bool {
        matches!(self, Self::NoDirectory | Self::IdentityDamaged)
    }

    /// Whether a start fails until this is corrected.
    pub(super) const fn prevents_start(self) -> bool {
        matches!(
            self,
            Self::BadConfiguration
                | Self::BadCertificate
                | Self::MasterKeyMissing
                | Self::PortInUse
                | Self::DirectoryInUse
                | Self::NoPermission
                | Self::WrongDirectory
        )
    }
}

/// A finding of the doctor itself. Its fields have the names of those of the verdict.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Diagnosis {
    pub(super) kind: Kind,
    pub(super) level: Level,
    pub(super) summary: String,
    pub(super) nodes: Vec<NodeId>,
    pub(super) evidence: Vec<String>,
    pub(super) risk: String,
    pub(super) next: NextStep,
}

impl Diagnosis {
    /// A finding that puts no data at risk.
    pub(super) fn new(kind: Kind, level: Level, summary: impl Into<String>, next: NextStep) -> Self {
        let summary = summary.into();
        let risk = "None.".to_owned();
        Self { kind, level, summary, nodes: Vec::new(), evidence: Vec::new(), risk, next }
    }

    pub(super) fn because(mut self, evidence: impl IntoIterator<Item = String>) -> Self {
        let mut evidence = evidence.into_iter();
        self.evidence.extend(evidence.by_ref().take(EVIDENCE_MAX));
        let more = evidence.count();
        self.evidence.extend((more > 0).then(|| format!("and {more} more")));
        self
    }

    pub(super) fn risking(self, risk: impl Into<String>) -> Self {
        Self { risk: risk.into(), ..self }
    }

    fn text(&self) -> String {
        let mut lines = vec![format!("[{}] {}", self.level.name(), printable(&self.summary))];
        lines.extend(self.evidence.iter().map(|line| field("evidence", line)));
        lines.extend([field("at risk", &self.risk), text::next_step(&self.next)]);
        lines.join("\n")
    }
}

/// One thing that is wrong.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
enum Entry {
    OfVerdict(Finding),
    Own(Diagnosis),
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// The profile, the configuration or the data directory.
    examined: String,
    /// The worst level of all findings. `None` if no node of a cluster gave a verdict.
    #[serde(serialize_with = "level_or_unknown")]
    pub(super) level: Option<Level>,
    /// `None` if no node gave a verdict.
    pub(super) loss_budget: Option<LossBudget>,
    /// In the order in which an operator takes their steps.
    findings: Vec<Entry>,
    /// Facts that need no step.
    pub(super) notes: Vec<String>,
    pub(super) checked: Vec<&'static str>,
    /// Each with the reason, or with the command that checks it.
    pub(super) not_checked: Vec<String>,
    pub(super) bundle: Option<String>,
    /// The time of the verdict.
    #[serde(skip)]
    pub(super) time: TimestampMs,
}

fn level_or_unknown<S: Serializer>(level: &Option<Level>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(level.map_or("unknown", Level::label))
}

impl Report {
    pub(super) fn of(examined: String) -> Self {
        Self { examined, level: Some(Level::Healthy), time: now(), ..Self::default() }
    }

    /// Notes what was not checked.
    pub(super) fn skip(&mut self, what: impl Into<String>) {
        self.not_checked.push(what.into());
    }

    pub(super) fn add(&mut self, diagnosis: Diagnosis) {
        self.level = self.level.map(|level| level.max(diagnosis.level));
        self.findings.push(Entry::Own(diagnosis));
    }

    pub(super) fn add_of_verdict(&mut self, finding: Finding) {
        self.level = self.level.map(|level| level.max(finding.level));
        self.findings.push(Entry::OfVerdict(finding));
    }

    pub(super) fn diagnoses(&self) -> impl Iterator<Item = &Diagnosis> {
        self.findings.iter().filter_map(|entry| match entry {
            Entry::Own(diagnosis) => Some(diagnosis),
            Entry::OfVerdict(_) => None,
        })
    }

    pub(super) fn diagnoses_mut(&mut self) -> impl Iterator<Item = &mut Diagnosis> {
        self.findings.iter_mut().filter_map(|entry| match entry {
            Entry::Own(diagnosis) => Some(diagnosis),
            Entry::OfVerdict(_) => None,
        })
    }

    /// The step of the finding that `node` is down.
    pub(super) fn step_for_down(&self, node: u64) -> Option<NextStep> {
        self.findings.iter().find_map(|entry| {
            let (is_down, nodes, next) = match entry {
                Entry::Own(own) => (own.kind == Kind::NodeDown, &own.nodes, &own.next),
                Entry::OfVerdict(found) => (found.kind == FindingKind::NodeDown, &found.nodes, &found.next),
            };
            (is_down && nodes.contains(&NodeId(node))).then(|| next.clone())
        })
    }
}

impl Answer for Report {
    fn text(&self) -> String {
        let level = self.level.map_or("health unknown", Level::name);
        let result = match self.findings.len() {
            0 => "nothing found in what was checked".to_owned(),
            1 => format!("{level}, 1 finding"),
            count => format!("{level}, {count} findings; take their steps in this order"),
        };
        let budget = self.loss_budget.map(|budget| format!("\nloss budget: {budget}")).unwrap_or_default();
        let mut parts = vec![format!("{}: {result}{budget}", printable(&self.examined))];

        parts.extend(self.findings.iter().map(|entry| match entry {
            Entry::OfVerdict(finding) => text::finding(finding, self.time),
            Entry::Own(diagnosis) => diagnosis.text(),
        }));

        let mut lines: Vec<String> =
            self.notes.iter().map(|note| format!("note: {}", printable(note))).collect();
        lines.extend((!self.checked.is_empty()).then(|| format!("checked: {}", self.checked.join(", "))));
        lines.extend(self.not_checked.iter().map(|what| format!("not checked: {}", printable(what))));
        lines.extend(self.bundle.iter().map(|path| format!("wrote {path}; look into it before you send it")));
        parts.push(lines.join("\n"));
        parts.join("\n\n")
    }
}
