//! `tidelog channel`: makes, changes, lists, describes, deletes, purges and trims channels.

mod preview;
pub(crate) mod removal;

use std::collections::BTreeMap;

use indicatif::HumanBytes;
use serde::Serialize;
use serde_json::{Value, json};
use tidelog_client::{
    BalanceRequest, ChangePreview, ChannelInfo, ChannelOptions, ChannelStart, ChannelUsage, Client,
    ClientError, ErrorCode, LogStarts, NewChannel, Outcome, ProposedChange, ReplicaProgress, SettingInfo,
    channel_portions,
};
use tidelog_state::channels::settings::{Setting, with_unit};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::Offset;
use tokio::time::{Duration, Instant};

use crate::arguments::Channel;
use crate::commands::cluster::settle::{self, ChangeState};
use crate::commands::status::view::partition_table;
use crate::commands::{status, transaction};
use crate::confirm::Consent;
use crate::error::{CliError, Result};
use crate::output::{Failure, Output, json_name, or_unknown, row, table, with};
use crate::progress;

/// After this time, `describe` shows the starts of the logs as unknown.
const STARTS_WITHIN: Duration = Duration::from_secs(3);

/// Settings with their units. Those that somebody has set come first.
pub(super) fn settings_table<'a>(all: impl Iterator<Item = &'a SettingInfo>) -> String {
    let (set, others): (Vec<_>, Vec<_>) = all.partition(|setting| setting.is_set);
    table(&["setting", "value", ""], set.into_iter().chain(others).map(setting_row))
}

fn setting_row(setting: &SettingInfo) -> Vec<String> {
    let note = match (setting.is_enforced, setting.is_set) {
        (false, _) if setting.name.starts_with("local.retention.") => "no effect without an archive",
        (false, _) => "no effect",
        (true, true) => "",
        (true, false) => "default",
    };
    row(&[&setting.name, &with_unit(&setting.name, &setting.value), &note])
}

pub(crate) async fn run(channel: Channel, client: &Client, output: &Output) -> Result<()> {
    match channel {
        Channel::Create {
            names,
            count,
            partitions,
            replicas,
            segment_bytes,
            start_offset,
            retention,
            set,
            if_not_exists,
        } => {
            let mut settings = retention.with(set);
            settings.extend(segment_bytes.map(|bytes| ("segment.bytes".to_owned(), bytes.to_string())));
            let start = start_offset.map(Offset).map_or(ChannelStart::Continue, ChannelStart::At);
            let options = ChannelOptions { start, settings };
            let new = |name| NewChannel { name, partitions, replicas, segment_bytes: None };

            match (names.as_slice(), count) {
                ([name], None) => {
                    create_one(client, new(name.clone()), options, if_not_exists, output).await?;
                }
                (_, None) => {
                    let channels = names.into_iter().map(new);
                    create_many(client, channels.collect(), &options, if_not_exists, output).await?;
                }
                (_, Some(count)) => {
                    let numbered = |name| (0..count).map(move |number| format!("{name}-{number}"));
                    let channels = names.iter().flat_map(numbered).map(new);
                    create_many(client, channels.collect(), &options, if_not_exists, output).await?;
                }
            }
        }
        Channel::Configure {
            name,
            retention,
            mut set,
            mut reset,
            read_only,
            writable,
            partitions,
            replicas,
            dry_run,
            consent,
            waiting,
        } => {
            set.extend(read_only.then(|| (Setting::ReadOnly.name().to_owned(), true.to_string())));
            reset.extend(writable.then(|| Setting::ReadOnly.name().to_owned()));
            let change = Change { partitions, set: retention.with(set), reset };
            if dry_run {
                return Box::pin(preview::dry_run(client, change.proposed(&name), output)).await;
            }

            let preview = Box::pin(change.announce(client, &name, replicas, consent)).await?;
            match replicas {
                Some(count) => {
                    Box::pin(set_replicas(client, &name, count, change, waiting.change_seconds)).await?;
                }
                None => change.apply(client, &name).await?,
            }
            describe(client, &name, preview, output).await?;
        }
        Channel::List => list(client, output).await?,
        Channel::Readers { name } => super::clients::readers(&name, client, output).await?,
        Channel::Describe { name } => describe(client, &name, None, output).await?,
        Channel::Delete(target) => Box::pin(removal::delete(client, &target, output)).await?,
        Channel::Purge(target) => Box::pin(removal::purge(client, &target, output)).await?,
        Channel::Trim { partition, to, target } => {
            Box::pin(removal::trim(client, &target, partition, Offset(to), output)).await?;
        }
    }
    Ok(())
}

/// The part of `channel configure` that one request changes.
struct Change {
    partitions: Option<u32>,
    set: Vec<(String, String)>,
    reset: Vec<String>,
}

impl Change {
    const fn is_empty(&self) -> bool {
        self.partitions.is_none() && self.set.is_empty() && self.reset.is_empty()
    }

    fn proposed(&self, name: &str) -> ProposedChange {
        let Self { partitions, set, reset } = self;
        ProposedChange {
            channel: name.to_owned(),
            partitions: *partitions,
            set: set.clone(),
            reset: reset.clone(),
        }
    }

    /// Asks or warns if the change destroys something. `replicas` is the number that the channel gets first.
    async fn announce(
        &self,
        client: &Client,
        name: &str,
        replicas: Option<u32>,
        consent: Consent,
    ) -> Result<Option<ChangePreview>> {
        let mut proposed = self.proposed(name);
        if let Some(count) = replicas.filter(|_| !self.is_empty()) {
            let channel = client.channel(name).await?;
            self.check(&channel, count)?;
            // A node would compare it with the old number of replicas.
            proposed.set.retain(|(name, _)| name != Setting::MinInsyncReplicas.name());
        }
        preview::announce(client, proposed, consent).await
    }

    async fn apply(self, client: &Client, name: &str) -> Result<()> {
        Ok(client.admin().configure_channel(name, self.partitions, self.set, self.reset).await?)
    }

    /// Refuses values that no node would accept for `channel` once it has so many `replicas`.
    fn check(&self, channel: &ChannelInfo, replicas: u32) -> Result<()> {
        let refused = |name, found, allowed| Err(ClientError::Option { name, found, allowed }.into());
        let is_fewer =
            |asked: &u32| usize::try_from(*asked).is_ok_and(|asked| asked < channel.partitions.len());
        if let Some(asked) = self.partitions.filter(is_fewer) {
            return refused("--partitions", asked.to_string(), "at least as many as the channel has");
        }
        if let Some(name) = self.reset.iter().find(|name| Setting::named(name).is_none()) {
            return refused("--reset", name.clone(), "a setting that `tidelog channel describe` lists");
        }

        for (name, text) in &self.set {
            let found = format!("{name}={text}");
            let Some(setting) = Setting::named(name).filter(|setting| setting.parse(text).is_some()) else {
                return refused(
                    "--set",
                    found,
                    "a setting that `tidelog channel describe` lists, with a valid value",
                );
            };
            if setting == Setting::MinInsyncReplicas
                && text.parse::<u32>().is_ok_and(|asked| asked > replicas / 2 + 1)
            {
                return refused("--set", found, "at most the majority of --replicas");
            }
        }
        Ok(())
    }

    /// Splits off the change of one setting.
    fn take(&mut self, setting: Setting) -> Self {
        let set = self.set.extract_if(.., |(name, _)| name.as_str() == setting.name()).collect();
        let reset = self.reset.extract_if(.., |name| name.as_str() == setting.name()).collect();
        Self { partitions: None, set, reset }
    }
}

/// Changes the number of replicas, and waits for that. The `rest` comes last, because nobody can undo new partitions or
/// retention. `min.insync.replicas` must fit at all times, so it comes first if the channel gets fewer replicas.
async fn set_replicas(client: &Client, name: &str, count: u32, mut rest: Change, seconds: u64) -> Result<()> {
    let mut first = None;
    let mut generation = None;
    if !rest.is_empty() {
        let channel = client.channel(name).await?;
        rest.check(&channel, count)?;
        generation = Some(channel.generation);
        if count < channel.replicas {
            first = Some(rest.take(Setting::MinInsyncReplicas)).filter(|change| !change.is_empty());
        }
    }

    let request = BalanceRequest::SetReplicas { channel: name.to_owned(), generation, count };
    let applied = if let Some(first) = first {
        first.apply(client, name).await?;
        let state =
            format!("`{name}` has its new `min.insync.replicas`, but the change of replicas has failed");
        client
            .admin()
            .change_balance(request)
            .await
            .map_err(|cause| CliError::Incomplete { state, cause: cause.to_string() })?;
        format!("`{name}` has its new `min.insync.replicas` and is set to {count} replicas")
    } else {
        client.admin().change_balance(request).await?;
        format!("`{name}` is set to {count} replicas")
    };

    let waited = await_replicas(client, name, count, seconds).await;
    if rest.is_empty() {
        return waited;
    }

    let incomplete = |fate: &str, cause: &CliError| CliError::Incomplete {
        state: format!("{applied}, but the other changes {fate}"),
        cause: cause.to_string(),
    };
    waited.map_err(|cause| incomplete("were not sent", &cause))?;

    let now = client.channel(name).await.map_err(|cause| incomplete("were not sent", &cause.into()))?;
    if Some(now.generation) != generation {
        let state = format!("the other changes of `{name}` were not sent");
        return Err(CliError::Incomplete {
            state,
            cause: "the channel was deleted and created again meanwhile".to_owned(),
        });
    }
    rest.apply(client, name).await.map_err(|cause| incomplete("have failed", &cause))
}

/// Waits until every partition has `count` replicas.
async fn await_replicas(client: &Client, name: &str, count: u32, seconds: u64) -> Result<()> {
    let look = async || {
        let found = client.admin().replica_progress(name).await?;
        let is_done = found.replicas == count && found.partitions_done == found.partitions;
        Ok(if is_done { ChangeState::Complete(()) } else { ChangeState::Missing(replication(found)) })
    };
    settle::poll("changing the channel", seconds, look).await
}

fn replication(ReplicaProgress { replicas, partitions, partitions_done }: ReplicaProgress) -> String {
    format!("replicas: {replicas}, complete for {partitions_done} of {partitions} partitions")
}

/// The channels that take no records of clients, each with its mirror. `None` if they are unknown.
struct UnwritableChannels(Option<BTreeMap<String, Option<String>>>);

impl UnwritableChannels {
    async fn ask(client: &Client) -> Self {
        Self(match tokio::time::timeout(STARTS_WITHIN, client.admin().unwritable_channels()).await {
            Ok(Ok(all)) => Some(all.into_iter().collect()),
            Ok(Err(_)) | Err(_) => None,
        })
    }

    /// The mode of a channel, and its mirror.
    fn of(&self, channel: &str) -> (&'static str, Option<&str>) {
        match self.0.as_ref().map(|all| all.get(channel)) {
            None => ("unknown", None),
            Some(None) => ("writable", None),
            Some(Some(None)) => ("read-only", None),
            Some(Some(Some(mirror))) => ("mirrored", Some(mirror.as_str())),
        }
    }

    fn text(&self, channel: &str) -> String {
        let (mode, mirror) = self.of(channel);
        mirror.map_or_else(|| mode.to_owned(), |mirror| format!("{mode} from {mirror}"))
    }

    fn add_to(&self, json: Value, channel: &str) -> Value {
        let (mode, mirror) = self.of(channel);
        with(with(json, "mode", mode), "mirror", mirror)
    }
}

/// Shows a channel, or the default settings of all channels with a prefix. JSON also gets the `preview` of a change.
async fn describe(
    client: &Client,
    name: &str,
    preview: Option<ChangePreview>,
    output: &Output,
) -> Result<()> {
    let (partitions, json, warning) = if name.ends_with('*') {
        (String::new(), json!({ "name": name }), None)
    } else {
        let (unwritable, replicas, channel, held, starts) = tokio::join!(
            Box::pin(UnwritableChannels::ask(client)),
            Box::pin(tokio::time::timeout(STARTS_WITHIN, client.admin().replica_progress(name))),
            Box::pin(status::channel(client, name)),
            Box::pin(transaction::held(client, name)),
            Box::pin(tokio::time::timeout(STARTS_WITHIN, client.admin().log_starts(name)))
        );

        let channel = channel?;
        let starts = starts.ok().and_then(|answer| answer.ok()).unwrap_or_default();
        let partitions = partition_table(std::slice::from_ref(&channel), true);
        let replicas = replicas.ok().and_then(|answer| answer.ok());
        let line = replicas.map(|found| format!("\n{}", replication(found))).unwrap_or_default();
        let line = format!("{line}\nmode: {}", unwritable.text(name));
        let text = format!("\n\n{partitions}{line}\n\n{}", starts_table(channel.partitions.len(), &starts));
        let json = with(
            with(unwritable.add_to(json!(channel), name), "starts", json!(starts)),
            "replication",
            json!(replicas),
        );

        match held {
            Ok((held, views)) => (format!("{text}{held}"), with(json, "held", views), None),
            Err(cause) => (text, json, Some(format!("open transactions are unknown: {cause}"))),
        }
    };

    let settings = client.admin().settings(name).await?;
    let text = settings_table(settings.iter());
    let json = with(with(json, "settings", json!(settings)), "preview", json!(preview));
    output.show_with_warning(&format!("{text}{partitions}"), json, warning.as_deref());
    Ok(())
}

/// Where each of so many `partitions` starts, and what holds that start.
fn starts_table(partitions: usize, starts: &[LogStarts]) -> String {
    let mut rows = Vec::new();
    let mut starts = starts.iter().peekable();
    for partition in (0_u32..).take(partitions) {
        let Some(LogStarts { log, nodes, archive, .. }) =
            starts.next_if(|one| one.partition.get() == partition)
        else {
            rows.push(row(&[&partition, &"log", &"unknown", &"unknown"]));
            continue;
        };
        for (place, held) in [("log", Some(log)), ("nodes", nodes.as_ref()), ("archive", archive.as_ref())] {
            rows.extend(held.map(|held| row(&[&partition, &place, &held.offset, held])));
        }
    }
    table(&["partition", "start of", "offset", "held by"], rows)
}

#[derive(Serialize)]
struct RefusedChannel {
    name: String,
    #[serde(flatten)]
    failure: Failure,
}

async fn create_one(
    client: &Client,
    new: NewChannel,
    options: ChannelOptions,
    may_exist: bool,
    output: &Output,
) -> Result<()> {
    let name = new.name.clone();
    let asked = new.partitions;
    let (verb, generation, uuid, partitions) = match client.admin().create_channel_with(new, options).await {
        Ok((generation, uuid)) => ("created", generation, uuid, asked),
        Err(error)
            if may_exist && error.reply().is_some_and(|reply| reply.code == ErrorCode::ChannelExists) =>
        {
            // Another command may still be opening its logs.
            let found = client.active_channel(&name).await?;
            ("found", found.generation, found.uuid, u32::try_from(found.partitions.len()).unwrap_or(u32::MAX))
        }
        Err(error) => return Err(error.into()),
    };

    let text = format!("{verb} channel {name}: generation {generation}, partitions {partitions}");
    let json =
        json!({ "name": name, "generation": generation, "uuid": uuid.to_string(), "partitions": partitions });
    output.show(&text, &if may_exist { with(json, "created", verb == "created") } else { json });
    Ok(())
}

/// Creates channels with one request after the other, and reports the outcome of each channel.
async fn create_many(
    client: &Client,
    channels: Vec<NewChannel>,
    options: &ChannelOptions,
    may_exist: bool,
    output: &Output,
) -> Result<()> {
    let started = Instant::now();
    let names: Vec<String> = channels.iter().map(|channel| channel.name.clone()).collect();
    let asked: usize = channels.len();
    let bar = progress::steps(asked, "creating channels");
    let mut refused = Vec::new();
    let mut existing = 0;
    let mut names = names.into_iter();

    for portion in channel_portions(channels) {
        let first = names.len() == asked;
        let size = portion.len();
        match client.admin().create_channels(portion, options).await {
            Ok(outcomes) => {
                for (outcome, name) in outcomes.into_iter().zip(names.by_ref()) {
                    if may_exist
                        && outcome.as_ref().is_err_and(|reply| reply.code == ErrorCode::ChannelExists)
                    {
                        existing += 1;
                    } else if let Err(reply) = outcome {
                        refused.push(RefusedChannel {
                            name,
                            failure: Failure::of_part(&reply, Outcome::of(&reply)),
                        });
                    }
                    bar.inc(1);
                }
            }
            Err(error) if first => return Err(error.into()),
            // Earlier requests created channels, so the result lists the outcome of each channel.
            Err(error) => {
                let error = CliError::from(error);
                let failed = |name| RefusedChannel { name, failure: Failure::new(&error, error.outcome()) };
                refused.extend(names.by_ref().take(size).map(failed));
                let not_sent = || {
                    Failure::of_part(&ErrorText::plain("not sent after the failure"), Outcome::NotCommitted)
                };
                refused.extend(names.by_ref().map(|name| RefusedChannel { name, failure: not_sent() }));
                break;
            }
        }
    }

    bar.finish_and_clear();
    let failed = refused.len();
    let seconds = started.elapsed().as_secs_f64();
    let created = asked - failed - existing;
    let line = |channel: &RefusedChannel| format!("{}: {}\n", channel.name, channel.failure.error);
    let lines: String = refused.iter().map(line).collect();
    let json = json!({ "created": created, "refused": refused, "seconds": seconds });
    let text = format!("{lines}created {created} channels in {seconds:.1} s");

    if may_exist {
        output.show(&format!("{text}, and {existing} existed already"), &with(json, "existing", existing));
    } else {
        output.show(&text, &json);
    }
    if failed == 0 { Ok(()) } else { Err(CliError::NotCreated { refused: failed, asked }) }
}

/// Lists the channels. If no node reports their usage, it is unknown, and the list is still printed.
async fn list(client: &Client, output: &Output) -> Result<()> {
    let (metadata, usage, unwritable) = tokio::join!(
        Box::pin(client.metadata(None)),
        Box::pin(client.admin().channel_usage()),
        Box::pin(UnwritableChannels::ask(client))
    );
    let warning = usage.as_ref().err().map(|error| format!("sizes and rates are unknown: {error}"));
    let mut usage: BTreeMap<String, ChannelUsage> =
        usage.into_iter().flatten().map(|usage| (usage.name.clone(), usage)).collect();
    let mut rows = Vec::new();
    let mut channels = Vec::new();

    for channel in metadata?.channels {
        let ChannelInfo { name, generation, uuid, replicas, segment_bytes, .. } = channel;
        let partitions = channel.partitions.len();
        let uuid = uuid.to_string();
        let state = json_name(channel.state);
        let used = usage.remove(&name).unwrap_or_default();
        let size = or_unknown(used.bytes.map(HumanBytes));
        let records = or_unknown(used.records);
        let written = rate(used.records_in_per_second, used.bytes_in_per_second);
        let read = rate(used.records_out_per_second, used.bytes_out_per_second);

        rows.push(row(&[
            &name,
            &generation,
            &state,
            &partitions,
            &replicas,
            &size,
            &records,
            &written,
            &read,
            &unwritable.text(&name),
        ]));

        let json = json!({
            "name": name, "generation": generation, "uuid": uuid, "state": state,
            "partitions": partitions, "replicas": replicas, "segment_bytes": segment_bytes,
            "bytes": used.bytes, "records": used.records,
            "records_in_per_second": used.records_in_per_second, "bytes_in_per_second": used.bytes_in_per_second,
            "records_out_per_second": used.records_out_per_second, "bytes_out_per_second": used.bytes_out_per_second
        });
        channels.push(unwritable.add_to(json, &name));
    }

    let head = [
        "channel",
        "generation",
        "state",
        "partitions",
        "replicas",
        "size",
        "records",
        "in per second",
        "out per second",
        "mode",
    ];
    output.show_with_warning(&table(&head, rows), json!({ "channels": channels }), warning.as_deref());
    Ok(())
}

fn rate(records: Option<u64>, bytes: Option<u64>) -> String {
    or_unknown(records.zip(bytes).map(|(records, bytes)| format!("{records} ({})", HumanBytes(bytes))))
}
