//! `tidelog mirror`: copies the topics of another cluster with their offsets, and takes them over.
//!
//! Each result lists its topics, because a source hides those that the mirror's user may not see.
//!
//! Not here: the steps of `verify`, `promote`, `failback` and `copy-tail` (`tidelog_operations::mirror`), and everything that
//! reaches a source. Only the nodes do that.

pub(crate) mod arguments;
mod text;

use std::cell::OnceCell;
use std::time::Duration;

use serde_json::json;
use tidelog_client::Client;
use tidelog_messages::protocol::{
    CopyState, JobOutcome, MirrorLag, MirrorRequest, MirrorState, MirrorStatus, TailDestination,
};
use tidelog_operations::mirror::{self, PromotionOutcome};
use tidelog_wire::ids::TimestampMs;

use crate::commands::cluster::settle::{self, ChangeState};
use crate::confirm::{self, Consent};
use crate::error::{CliError, Result};
use crate::online;
use crate::output::{Output, with};
use crate::progress::{self, Bar};
use arguments::{Definition, Failover, Mirror, NameArgument, Selection, Status};

pub(crate) async fn run(command: Mirror, client: &Client, output: &Output) -> Result<()> {
    match command {
        Mirror::Plan(definition) => plan(definition, client, output).await,
        Mirror::Create(definition) => create(definition, client, output).await,
        Mirror::Status(asked) => Box::pin(status(asked, client, output)).await,
        Mirror::Pause(NameArgument { name }) => pause(name, true, client, output).await,
        Mirror::Resume(NameArgument { name }) => pause(name, false, client, output).await,
        Mirror::Recopy { name, topics, accept_loss, consent } => {
            Box::pin(recopy(name, topics, accept_loss, consent, client, output)).await
        }
        Mirror::Verify(NameArgument { name }) => Box::pin(verify(name, client, output)).await,
        Mirror::Promote { selection, wait } => promote(selection, wait, client, output).await,
        Mirror::Failover(asked) => failover(asked, client, output).await,
        Mirror::Failback { name, wait } => Box::pin(failback(name, wait, client, output)).await,
        Mirror::CopyTail { name, to, prefix } => {
            let destination = TailDestination { to, prefix: prefix.unwrap_or_default() };
            Box::pin(copy_tail(name, destination, client, output)).await
        }
        Mirror::Delete { name, consent } => Box::pin(delete(name, consent, client, output)).await,
    }
}

async fn plan(definition: Definition, client: &Client, output: &Output) -> Result<()> {
    let spec = definition.spec();
    let name = definition.name;
    let plan = progress::during(
        "asking the source",
        client.admin().plan_mirror(name.clone(), spec, definition.adopt),
    )
    .await?;
    let verdict = if plan.is_blocked() { String::new() } else { format!("\n{}", text::conclusion(&plan)) };
    output.show(&format!("{}{verdict}", text::plan(&plan)), &json!(plan));
    if plan.is_blocked() { Err(CliError::MirrorBlocked { name }) } else { Ok(()) }
}

async fn create(definition: Definition, client: &Client, output: &Output) -> Result<()> {
    let spec = definition.spec();
    let name = definition.name;
    let done = progress::during(
        "asking the source",
        client.admin().create_mirror(name.clone(), spec, definition.adopt),
    )
    .await?;
    output.show(&text::creation(&name, &done), &json!(done));
    if done.created { Ok(()) } else { Err(CliError::MirrorBlocked { name }) }
}

async fn status(asked: Status, client: &Client, output: &Output) -> Result<()> {
    let ask = |partitions| {
        Box::pin(client.admin().mirror_status(asked.name.clone(), asked.topics.clone(), partitions))
    };
    let begun = OnceCell::new();
    if let Some(seconds) = asked.wait {
        let look = async || {
            let Some(found) = ask(false).await?.pop() else { return Ok(ChangeState::Complete(())) };
            let is_over =
                has_all_of(&found, *begun.get_or_init(|| found.time)) || found.lag.state == CopyState::Halted;
            Ok(if is_over { ChangeState::Complete(()) } else { ChangeState::Missing(text::lag(found.lag)) })
        };
        match settle::poll("copying", seconds.into(), look).await {
            Ok(()) | Err(CliError::NotSettled { .. }) => {}
            Err(error) => return Err(error),
        }
    }

    let all = ask(asked.partitions).await?;
    let json = if asked.name.is_some() { json!(all.first()) } else { json!({ "mirrors": all }) };
    let texts: Vec<String> = all.iter().map(text::status).collect();
    output.show(&if all.is_empty() { "no mirrors".to_owned() } else { texts.join("\n\n") }, &json);

    let is_in_doubt = |one: &MirrorStatus| match asked.wait {
        Some(_) => begun.get().is_none_or(|time| !has_all_of(one, *time)),
        None => is_unknown(one.lag),
    };
    let troubled = all.into_iter().find(|one| !one.concerns.is_empty() || is_in_doubt(one));
    troubled.map_or(Ok(()), |one| Err(CliError::MirrorIncomplete { name: one.name }))
}

/// Whether a leader or the source does not tell what the copies lack. A new or paused mirror has no such cause.
const fn is_unknown(lag: MirrorLag) -> bool {
    lag.offsets.is_none()
        && matches!(lag.state, CopyState::Following | CopyState::Retrying | CopyState::Unknown)
}

/// Whether the mirror has the topics, records and group offsets that its source had at `time`.
fn has_all_of(status: &MirrorStatus, time: TimestampMs) -> bool {
    let mut lags = status.channels.iter().map(|channel| channel.lag);
    let has_records = lags.all(|lag| lag.state == CopyState::Promoted || lag.complete_at >= Some(time));
    has_records && (status.state == MirrorState::Promoted || status.synced_at >= Some(time))
}

async fn pause(name: String, paused: bool, client: &Client, output: &Output) -> Result<()> {
    let channels =
        Box::pin(client.admin().change_mirror(MirrorRequest::Pause { name: name.clone(), paused })).await?;
    show_change(output, &name, if paused { "is paused" } else { "continues" }, &channels);
    Ok(())
}

fn show_change(output: &Output, name: &str, what: &str, channels: &[String]) {
    output.show(&text::change(name, what, channels), &json!({ "name": name, "channels": channels }));
}

async fn recopy(
    name: String,
    mut topics: Vec<String>,
    accept_loss: bool,
    consent: Consent,
    client: &Client,
    output: &Output,
) -> Result<()> {
    if consent.is_needed() {
        // The answer must not cover a channel that halts while the question is open.
        if topics.is_empty() {
            let all = client.admin().mirror_status(Some(name.clone()), Vec::new(), false).await?;
            let channels = all.into_iter().flat_map(|one| one.channels);
            topics.extend(channels.filter(|one| one.lag.state >= CopyState::Unproven).map(|one| one.name));
        }
        if topics.is_empty() {
            show_change(output, &name, "has no halted or unproven channel", &[]);
            return Ok(());
        }

        let loss = "all records that the source does not have".to_owned();
        let facts = vec![("deletes", Some(text::list(&topics))), ("loses", Some(loss))];
        confirm::ask(client, format!("Delete these channels of mirror {name}, and copy them again"), facts)
            .await?;
    }

    let (channels, kept) = client.admin().recopy(name.clone(), topics, accept_loss).await?;
    let what = if channels.is_empty() { "has nothing to copy again" } else { "copies these channels again" };
    let mut lines = vec![text::change(&name, what, &channels)];
    lines.extend(text::problems("kept", &kept));
    output.show(&lines.join("\n"), &json!({ "name": name, "channels": channels, "kept": kept }));
    if kept.is_empty() { Ok(()) } else { Err(CliError::MirrorJobFailed { name }) }
}

async fn delete(name: String, consent: Consent, client: &Client, output: &Output) -> Result<()> {
    let found =
        client.admin().mirror_status(None, Vec::new(), false).await?.into_iter().find(|one| one.name == name);
    if consent.is_needed() {
        let state = found.as_ref().map(|one| text::lag(one.lag));
        let ends = "copying, the watch of the source, and the way back with failback".to_owned();
        confirm::ask(client, format!("Delete mirror {name}"), vec![("state", state), ("ends", Some(ends))])
            .await?;
    }

    let channels = client.admin().change_mirror(MirrorRequest::Delete { name: name.clone() }).await?;
    let what = match (found, channels.is_empty()) {
        (_, false) => "is deleted; these channels stay read-only",
        (Some(_), true) => "is deleted",
        (None, true) => "does not exist",
    };
    show_change(output, &name, what, &channels);
    Ok(())
}

async fn verify(name: String, client: &Client, output: &Output) -> Result<()> {
    let bar = Bar(progress::steps(0, "comparing partitions"));
    let report = mirror::verify(&online::admin(client), &name, fastrand::u64(..), &bar).await?;
    let text = text::job(&report, "equal", &format!("mirror {name} is equal to its source"));
    output.show(&text, &with(json!(report), "outcome", json!(report.outcome())));
    result_of_job(name, report.outcome())
}

async fn copy_tail(
    name: String,
    destination: TailDestination,
    client: &Client,
    output: &Output,
) -> Result<()> {
    let bar = Bar(progress::steps(0, "copying partitions"));
    let report =
        mirror::copy_tail(&online::admin(client), &name, &destination, fastrand::u64(..), &bar).await?;
    let text = text::job(&report, "copied", &format!("{} has the tails of these channels", destination.to));
    output.show(&text, &with(json!(report), "outcome", json!(report.outcome())));
    result_of_job(name, report.outcome())
}

async fn failback(name: String, seconds: u64, client: &Client, output: &Output) -> Result<()> {
    let bar = Bar(progress::steps(0, "copying partitions"));
    let wait = Duration::from_secs(seconds);
    let report = mirror::failback(&online::admin(client), &name, wait, fastrand::u64(..), &bar).await?;
    let verdict = format!(
        "these channels are read-only here, and {name} has their records and group offsets: start their clients there"
    );
    output.show(
        &text::job(&report, "copied", &verdict),
        &with(json!(report), "outcome", json!(report.outcome())),
    );
    result_of_job(name, report.outcome())
}

fn result_of_job(name: String, outcome: JobOutcome) -> Result<()> {
    match outcome {
        JobOutcome::Ok => Ok(()),
        JobOutcome::Behind => Err(CliError::MirrorJobBehind { name }),
        JobOutcome::Failed => Err(CliError::MirrorJobFailed { name }),
        JobOutcome::Different => Err(CliError::MirrorDiffers { name }),
    }
}

async fn promote(selection: Selection, seconds: u64, client: &Client, output: &Output) -> Result<()> {
    let Selection { name, topics } = selection;
    let admin = online::admin(client);
    let promoted = mirror::promote(&admin, &name, &topics, Duration::from_secs(seconds));
    let promoted = progress::during("checking that nothing is left behind", promoted).await?;
    match promoted {
        PromotionOutcome::Done(status) => {
            output.show(&text::promotion(&status), &json!(status));
            Ok(())
        }
        PromotionOutcome::Refused { problems, more } => {
            let mut lines = text::problems("obstacle", &problems);
            lines.extend((more > 0).then(|| format!("and {more} more")));
            output.show(&lines.join("\n"), &json!({ "obstacles": problems, "more": more }));
            Err(CliError::NotPromoted { name })
        }
    }
}

async fn failover(asked: Failover, client: &Client, output: &Output) -> Result<()> {
    let Selection { name, topics } = asked.selection;
    let admin = online::admin(client);
    let done = mirror::failover(&admin, &name, &topics, asked.gap, asked.accept_loss);
    let status = progress::during("asking the leaders", done).await?;
    output.show(
        &text::failover(&status, asked.accept_loss),
        &with(json!(status), "applied", asked.accept_loss),
    );
    Ok(())
}
