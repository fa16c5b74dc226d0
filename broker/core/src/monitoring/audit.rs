//! The audit log must get every change of the cluster, but a request must not wait for an append to the audit
//! log. So this module writes in the background. It creates the audit channel, and appends two kinds of records
//! as JSON:
//!
//! - **Changes** wait in the *outbox*, a list in the catalogue (the metadata that the meta group replicates).
//!   The leader of the meta group appends the oldest changes, and only then removes them from the catalogue. So
//!   a failover loses no change.
//! - **Activity** (logins, refusals and accesses) waits in the memory of its node, which appends it once a
//!   second. A crash of the node loses the activity that is not appended yet.
//!
//! An append with an unknown outcome is repeated, so a record may appear twice. Idempotency keys, by which a
//! log recognizes a repeated append, would prevent most duplicates. But clients could fill the table of these
//! keys, and so stop the audit log.
//!
//! Not here: the outbox (`tidelog_state::audit`), and what a caller adds or may do (`crate::context`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tidelog_messages::protocol::ErrorReply;
use tidelog_node::runtime::{NodeHandle, Pace, note_attempt};
use tidelog_state::audit::{ACTIVITY, AUDIT_CHANNEL, AuditCommand, CHANGES, WaitingChange};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::Outcome;
use tidelog_state::versions::AUDIT_VERSION;
use tidelog_wire::ids::{GroupId, NodeId, Partition};
use tidelog_wire::lengths::wide;

use crate::channels::random_uuid;
use crate::context::activity::{Activity, ActivityCount, ActivityKind};
use crate::context::{Context, WAITING_FOR_TENANTS_MAX};
use crate::error::BrokerError;
use crate::fairness::LimitUsage;
use crate::records;
use crate::records::channel_appends::{ChannelAppend, NewRecord};

/// The task that creates the channel, as the verdict names it.
pub(super) const CREATION: &str = "creation of the audit log";
const NOT_CREATED: &str = "E2873 the cluster cannot create its audit log yet";

/// The time between two appends of activity, and between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// The changes of this time share an append.
const GATHERING: Duration = Duration::from_millis(100);
/// Longest time between two attempts to create the channel.
const CREATION_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Longest delay of a node's stop.
const FLUSH_MAX: Duration = Duration::from_secs(1);
const BATCH_BYTES_MAX: usize = 64 << 10;

/// The writer of one node.
#[derive(Debug)]
pub(crate) struct Writer {
    own: Arc<Context>,
    records: Arc<records::RecordsState>,
    /// The batches of activity that the audit log may lack. The table keeps all newer activity.
    unsent: tokio::sync::Mutex<VecDeque<Vec<String>>>,
}

impl Writer {
    pub(crate) fn new(own: &Arc<Context>, records: &Arc<records::RecordsState>) -> Self {
        Self { own: Arc::clone(own), records: Arc::clone(records), unsent: tokio::sync::Mutex::default() }
    }

    /// Writes until the node stops. Unless it `creates` the audit log, it waits for another node to do that.
    pub(crate) fn start(self: &Arc<Self>, creates: bool) {
        let Some(handle) = self.own.handle().cloned() else { return };
        if creates || handle.catalogue().audits() {
            self.own.begin_auditing();
        }

        let writer = Arc::clone(self);
        let watchdog = Arc::clone(handle.watchdog());
        self.own.effects().executor.spawn(watchdog.watch("audit log", Pace::OnDemand, async move {
            tokio::select! {
                biased;
                () = writer.own.stopped() => {}
                () = Box::pin(writer.run(&handle, creates)) => {}
            }
        }));
    }

    async fn run(&self, handle: &NodeHandle, creates: bool) {
        if !creates && handle.watch_catalogue().wait_for(|catalogue| catalogue.audits()).await.is_err() {
            return;
        }
        self.own.begin_auditing();
        self.report_outbox();
        tokio::join!(biased; Box::pin(self.keep_changes(handle)), Box::pin(self.keep_activity()));
    }

    fn report_outbox(&self) {
        let own = Arc::downgrade(&self.own);
        let read = move || {
            let own = own.upgrade().filter(|own| own.meta_leader() == Some(own.node()))?;
            let used = wide(own.handle()?.catalogue().waiting_change_count());
            Some(LimitUsage { owner: None, used, max: wide(WAITING_FOR_TENANTS_MAX) })
        };
        let task =
            "Let the channel `__tidelog_audit` take records again: start its nodes, or free their disks.";
        self.own.report_limit("changes that wait for the audit log", read, task);
    }

    /// While this node leads the meta group, it keeps the channel and empties the outbox.
    async fn keep_changes(&self, handle: &NodeHandle) {
        let effects = self.own.effects();
        let mut events = handle.watch_events();
        loop {
            Box::pin(self.ensure_channel(handle)).await;
            while self.leads(handle) && Box::pin(self.write_oldest_changes(handle)).await {}
            if let Some(Err(_stopped)) = effects.by(effects.after(PAUSE), events.changed()).await {
                return;
            }
            effects.sleep(GATHERING).await;
        }
    }

    fn leads(&self, handle: &NodeHandle) -> bool {
        self.own.check_leads(handle, GroupId::META).is_ok()
    }

    /// Returns once the channel exists, or this node does not lead the meta group. Warns once if that takes long.
    /// The verdict shows it too, unless an upgrade is still to be finished.
    async fn ensure_channel(&self, handle: &NodeHandle) {
        let mut pause = GATHERING;
        while self.leads(handle) && handle.catalogue().audit_log().is_none() {
            let failure = self.create().await.err();
            let is_upgraded = handle.catalogue().version_known() >= AUDIT_VERSION;
            note_attempt(CREATION, NOT_CREATED, failure.as_ref().filter(|_| is_upgraded));

            let Some(error) = failure else { return };
            if pause < CREATION_PAUSE_MAX && pause * 2 >= CREATION_PAUSE_MAX {
                tracing::warn!(
                    %error,
                    "{NOT_CREATED}, and keeps trying: finish the upgrade, or make space for the channel `{AUDIT_CHANNEL}`"
                );
            }

            self.own.effects().sleep(pause).await;
            pause = (pause * 2).min(CREATION_PAUSE_MAX);
        }
    }

    async fn create(&self) -> Result<(), BrokerError> {
        let uuid = random_uuid(self.own.effects().random.as_ref())?;
        self.own.commit_meta(MetaCommand::ChangeAudit(AuditCommand::Create { uuid })).await
    }

    /// Moves one batch from the outbox to the channel. Returns whether it has done so.
    async fn write_oldest_changes(&self, handle: &NodeHandle) -> bool {
        let catalogue = handle.catalogue();
        let batch = self.next_batch(&mut catalogue.waiting_changes().map(change_record));
        let Some(last) = catalogue.waiting_changes().take(batch.len()).last().map(|change| change.sequence)
        else {
            return false;
        };
        drop(catalogue);

        if let Err(error) = self.append(CHANGES, &batch).await {
            tracing::debug!(%error, "the audit log has not taken the changes yet");
            self.own.effects().sleep(PAUSE).await;
            return false;
        }

        while self.leads(handle) {
            let written = Command::Meta(MetaCommand::ChangeAudit(AuditCommand::Written { last }));
            if let Ok(Outcome::Recorded) =
                handle.submit(GroupId::META, written, self.own.limits().request).await
            {
                return true;
            }
            self.own.effects().sleep(PAUSE).await;
        }
        false
    }

    async fn keep_activity(&self) {
        loop {
            self.own.effects().sleep(PAUSE).await;
            if let Err(error) = self.write_activity(self.own.effects().now()).await {
                tracing::debug!(%error, "the audit log has not taken the activity yet");
            }
        }
    }

    /// Tries to write all activity, also the repetitions that are not due yet.
    pub(crate) async fn flush(&self) {
        let effects = self.own.effects();
        Box::pin(effects.by(effects.after(FLUSH_MAX), self.write_activity(Duration::MAX))).await;
    }

    /// Writes the activity that is due at this time. After an error, the next call continues.
    async fn write_activity(&self, due: Duration) -> Result<(), ErrorReply> {
        if self.own.handle().is_none_or(|handle| handle.catalogue().audit_log().is_none()) {
            return Ok(());
        }

        let mut unsent = self.unsent.lock().await;
        self.send(&mut unsent).await?;
        let node = self.own.node();
        let mut lines =
            self.own.take_activity(due).into_iter().map(|counted| activity_record(node, &counted));
        unsent.extend(
            std::iter::repeat_with(|| self.next_batch(&mut lines)).take_while(|batch| !batch.is_empty()),
        );
        self.send(&mut unsent).await
    }

    async fn send(&self, unsent: &mut VecDeque<Vec<String>>) -> Result<(), ErrorReply> {
        while let Some(batch) = unsent.front() {
            self.append(ACTIVITY, batch).await?;
            unsent.pop_front();
        }
        Ok(())
    }

    /// The next `lines`, as many as a batch should have.
    fn next_batch(&self, lines: &mut dyn Iterator<Item = String>) -> Vec<String> {
        let mut space = BATCH_BYTES_MAX.min(self.own.limits().batch_bytes / 4);
        let mut batch = Vec::new();
        for line in lines {
            space = space.saturating_sub(line.len());
            batch.push(line);
            if space == 0 {
                break;
            }
        }
        batch
    }

    async fn append(&self, partition: Partition, lines: &[String]) -> Result<(), ErrorReply> {
        let records: Vec<NewRecord<'_>> = lines
            .iter()
            .map(|line| NewRecord {
                partition: Some(partition),
                value: Some(line.as_bytes().into()),
                ..NewRecord::default()
            })
            .collect();
        let append = ChannelAppend::of(AUDIT_CHANNEL, &records);
        Box::pin(self.records.serve(&self.own).append_to_channel(append)).await.map(drop)
    }
}

fn change_record(WaitingChange { sequence, event, address }: &WaitingChange) -> String {
    let record = json!({
        "type": "change",
        "time": event.time,
        "node": event.node,
        "principal": event.actor,
        "address": address,
        "text": event.text,
        "kind": event.kind,
        "event": event.number,
        "sequence": sequence,
    });
    record.to_string()
}

fn activity_record(node: NodeId, ActivityCount { activity, time, count }: &ActivityCount) -> String {
    let Activity { kind, principal, address, subject } = activity;
    let text = match (kind, subject) {
        (_, None) => "further ones, without their details".to_owned(),
        (ActivityKind::Read, Some(channel)) => format!("began to read channel `{channel}`"),
        (ActivityKind::Write, Some(channel)) => format!("began to write channel `{channel}`"),
        (_, Some(line)) => line.clone(),
    };

    let record = json!({
        "type": kind,
        "time": time,
        "node": node,
        "principal": principal.as_ref().map(ToString::to_string),
        "address": address.map(|address| address.to_string()),
        "text": text,
        "channel": subject.as_ref().filter(|_| matches!(kind, ActivityKind::Read | ActivityKind::Write)),
        "count": count,
    });
    record.to_string()
}
