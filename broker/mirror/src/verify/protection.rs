//! Checks for `mirror verify` that the copied records are as well protected here as at the source.
//!
//! It compares what the mirror does not copy: permission rules that only this cluster has, encryption, and
//! revoked certificates. The mirror never removes such a difference by itself. So `verify` reports it at once,
//! and does not wait for it to disappear as for other differences.

use std::collections::BTreeSet;

use tidelog_messages::protocol::typed::{self, KeyProgress};
use tidelog_state::machine::Catalogue;

use super::acls::Copies;
use crate::jobs::sides::not_ready;
use crate::jobs::{Findings, Job, JobError, Result};
use crate::protection;
use crate::source::SourceError;
use crate::sync::rules::is_tidelog;

pub(super) async fn compare(job: Job<'_>, found: &mut Findings) -> Result<()> {
    let mirror = job.mirror()?;
    if is_tidelog(&mirror.cluster_id) {
        match protection::missing(&job.run.source.client, &job.mirrors.catalogue()).await? {
            Some(missing) => {
                found.compared += 2;
                found.problems.extend(missing.into_iter().map(JobError::Unprotected));
                found.remarks.extend(Box::pin(plain_copies(job)).await?);
            }
            None => found.remarks.push(protection::UNTOLD.to_string()),
        }
    }
    if mirror.spec.acls { Box::pin(surplus(job, found)).await } else { Ok(()) }
}

/// Names the copies that are older than the encryption of this cluster. The source may have these records plain too.
async fn plain_copies(job: Job<'_>) -> Result<Vec<String>> {
    let catalogue = job.mirrors.catalogue();
    if catalogue.master_key().is_none() {
        return Ok(Vec::new());
    }

    let KeyProgress::Done(status) = job.mirrors.broker.ask(typed::key_status(false)).await? else {
        return Err(not_ready("the status of the keys"));
    };
    let copies = mirrored(&catalogue, &job.run.name);
    let mut plain = status.plain_channels;

    // A new log has no end of its plain records until it has reported.
    plain.retain(|channel| {
        copies.contains(&channel.name) && channel.partitions.iter().any(|one| one.end.is_some())
    });

    let remark = |name| {
        format!(
            "`{name}` has unencrypted copies from before `tidelog keys enable`: `tidelog mirror recopy --topics` replaces them"
        )
    };
    Ok(plain.into_iter().map(|channel| remark(channel.name)).collect())
}

async fn surplus(job: Job<'_>, found: &mut Findings) -> Result<()> {
    let Some(acls) = job.run.source.client.acls().await? else { return Ok(()) };
    let groups = groups_of_source(job).await?;
    let catalogue = job.mirrors.catalogue();
    let Some(mirror) = catalogue.mirror(&job.run.name) else { return Ok(()) };
    let channels = mirrored(&catalogue, &job.run.name);

    let is_tidelog = is_tidelog(&mirror.cluster_id);
    let copies = Copies { channels: &channels, groups: &groups };
    found.compared += 1;
    for problem in copies.surplus(catalogue.acls(), &mirror.rules, &acls, is_tidelog) {
        match is_tidelog {
            true => found.problems.push(JobError::Unprotected(problem)),
            // A Kafka may allow it without an ACL, for example to a super user.
            false => found.remarks.push(problem.to_string()),
        }
    }
    Ok(())
}

fn mirrored(catalogue: &Catalogue, name: &str) -> BTreeSet<String> {
    catalogue.mirrored(name).map(|(channel, _)| channel.name.clone()).collect()
}

/// The matching groups that the source lists.
async fn groups_of_source(job: Job<'_>) -> Result<BTreeSet<String>> {
    let spec = job.mirror()?.spec;
    if spec.groups.is_empty() {
        return Ok(BTreeSet::new());
    }

    let client = &job.run.source.client;
    match client.groups(&client.metadata(Some(&[])).await?).await {
        Err(SourceError::Unsupported { .. }) => Ok(BTreeSet::new()),
        listed => Ok(listed?.into_keys().filter(|name| spec.has_group(name)).collect()),
    }
}
