//! Compares everything but records for `mirror verify`: topics, settings, the offsets of consumer groups and
//! share groups, ACLs, and *protection*: encryption, revoked certificates and rules that only this cluster has.
//!
//! The mirror copies changes only every 5 s, so a fresh difference is normal. A difference counts only if it
//! lasts for 20 s. It counts at once if the mirror is paused, or if it is a difference in protection, which the
//! mirror never copies. A *promoted* channel, which has become writable, has settings and commits of its own,
//! and is left out.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tidelog_messages::protocol::{MirrorCheck, MirrorState};
use tidelog_state::channels::settings::{Setting, Support};
use tidelog_wire::lengths::wide;

use super::{acls, groups, protection};
use crate::jobs::sides::PATIENCE;
use crate::jobs::{Findings, Job, JobError, Result};
use crate::source::{Client, SourceError, printable};
use crate::sync::rules::is_tidelog;

/// These settings have an effect, but belong to each cluster.
const OWN_SETTINGS: [Setting; 3] =
    [Setting::LocalRetentionBytes, Setting::LocalRetentionMs, Setting::ReadOnly];

enum Subject {
    Topics,
    Settings,
    Groups(groups::PositionHistory),
    Acls,
    Protection,
}

pub(crate) async fn rest(job: Job<'_>) -> Vec<MirrorCheck> {
    let spec = job.mirror().map(|mirror| mirror.spec).unwrap_or_default();
    let mut checks = vec![check(job, "topics", Subject::Topics), check(job, "settings", Subject::Settings)];
    if !spec.groups.is_empty() {
        checks.push(check(job, "groups", Subject::Groups(groups::PositionHistory::default())));
    }
    if spec.acls {
        checks.push(check(job, "acls", Subject::Acls));
    }

    // A Kafka tells nothing about its protection but its ACLs.
    if spec.acls || job.mirror().is_ok_and(|mirror| is_tidelog(&mirror.cluster_id)) {
        checks.push(check(job, "protection", Subject::Protection));
    }
    join_all(checks).await
}

async fn check(job: Job<'_>, name: &'static str, mut subject: Subject) -> MirrorCheck {
    let effects = job.mirrors.effects();
    let mut deadline = None;
    loop {
        let mut found = Findings::default();
        let began = effects.now();
        let mut may_pass = job.mirror().is_ok_and(|mirror| mirror.state == MirrorState::Following);
        match look(job, &mut subject, &mut found).boxed().await {
            Ok(()) => may_pass &= !matches!(subject, Subject::Protection),
            Err(JobError::Source(SourceError::Unsupported { api, .. })) => {
                found
                    .remarks
                    .push(format!("not compared, and not copied: the source does not know {}", api.name()));
            }
            Err(error) => {
                may_pass = error.needs_another_node()
                    || matches!(&error, JobError::Source(cause) if cause.is_transient());
                found.problems.push(error);
            }
        }

        if found.problems.is_empty()
            || !may_pass
            || began >= *deadline.get_or_insert(effects.now() + PATIENCE)
        {
            return found.into_check(name);
        }
        effects.sleep(Duration::from_secs(1)).await;
    }
}

async fn look(job: Job<'_>, subject: &mut Subject, found: &mut Findings) -> Result<()> {
    job.mirrors.current_catalogue().await?;
    if job.mirror()?.state == MirrorState::Promoted {
        found.remarks.push("not compared: since the promotion, each cluster has its own".to_owned());
        return Ok(());
    }
    match subject {
        Subject::Topics => topics(job, found).await,
        Subject::Settings => settings(job, found).await,
        Subject::Groups(seen) => groups::compare(job, seen, found).await,
        Subject::Acls => acls::compare(job, found).await,
        Subject::Protection => protection::compare(job, found).await,
    }
}

/// The job of each log checks that the source still has its partition.
async fn topics(job: Job<'_>, found: &mut Findings) -> Result<()> {
    let metadata = job.run.source.client.metadata(None).await?;
    let mirror = job.mirror()?;
    let catalogue = job.mirrors.catalogue();
    for (name, topic) in
        metadata.topics.iter().filter(|(name, topic)| !topic.is_internal && mirror.follows(name))
    {
        let copy = catalogue
            .channel(name)
            .filter(|channel| catalogue.mirrored_by(channel.generation) == Some(&job.run.name));
        let there = wide(topic.partitions.len());
        let here = copy.map_or(0, |channel| u64::from(channel.partitions()));
        found.compared += 1;

        if here < there.max(1) {
            let what =
                format!("topic `{}` has {there} partitions, and the mirror copies {here}", printable(name));
            found.problems.push(JobError::Behind { what });
        }
    }

    if found.compared == 0 && catalogue.linked(&job.run.name).next().is_none() {
        found.problems.push(JobError::Behind {
            what: "the mirror's user sees no matching topic at the source".to_owned(),
        });
    }
    Ok(())
}

async fn settings(job: Job<'_>, found: &mut Findings) -> Result<()> {
    let names = Vec::from_iter(
        job.mirrors.catalogue().mirrored(&job.run.name).map(|(channel, _)| channel.name.clone()),
    );
    for (name, theirs) in job.run.source.client.settings(Client::TOPIC, &names).await? {
        let Ok(theirs) = theirs.map_err(|error| found.problems.push(error.into())) else { continue };
        for own in job.mirrors.broker.channels().settings(&name)? {
            let setting = own.setting;
            let key = own.setting.name();
            let text = theirs.iter().find(|one| one.name == key).and_then(|one| one.value.as_deref());
            let Some(text) =
                text.filter(|_| setting.support() == Support::Honoured && !OWN_SETTINGS.contains(&setting))
            else {
                continue;
            };
            let what = || {
                format!("`{key}` of `{name}` is {} at the source, and {} here", printable(text), own.value)
            };

            found.compared += 1;
            match setting.parse(text) {
                None => found.remarks.push(format!("{}, because tidelog has no such value", what())),
                value if value == setting.parse(&own.value) => {}
                Some(_) => found.problems.push(JobError::OtherState { what: what() }),
            }
        }
    }
    Ok(())
}
