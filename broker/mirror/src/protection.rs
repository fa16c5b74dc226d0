//! Finds where a copy is less protected than its source. Both `mirror plan`, before a mirror is created, and
//! `mirror verify` use these checks.
//!
//! A mirror copies ACLs, but neither encryption keys nor revocations of certificates. So this cluster may
//! lack them. A mirror also shares its cluster with other tenants, and no ACL of the source may open their
//! consumer groups or share groups. Such a group is *local*: it reads only channels that do not belong to the
//! mirror.
//!
//! Not here: permissions that only this cluster grants (`verify::acls`), and how copied rules avoid local
//! groups (`sync::rules`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::kafka::{
    ApiKey, DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, ErrorCode,
};
use tidelog_messages::protocol::{
    ENCRYPTION_SETTING, ErrorReply, PROTECTION_KEY, REVOKED_SETTING_PREFIX, typed,
};
use tidelog_state::groups::is_coordinator_name;
use tidelog_state::machine::Catalogue;

use crate::Mirrors;
use crate::source::{Client, SourceError};
use crate::sync::problem::Problem;

/// Kafka's number for a broker in `DescribeConfigs`.
const BROKER: i8 = 4;

/// The settings with these `keys` of one broker, by its id and address. Without one, those that all brokers share.
pub(crate) async fn broker_settings(
    client: &Client,
    broker: Option<(&i32, &String)>,
    keys: &[&str],
) -> Result<Vec<DescribeConfigsResourceResult>, SourceError> {
    let resource = DescribeConfigsResource {
        resource_type: BROKER,
        resource_name: broker.map(|(id, _)| id.to_string()).unwrap_or_default(),
        configuration_keys: Some(keys.iter().map(|key| (*key).to_owned()).collect()),
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let answer = client.ask(broker.map(|(_, address)| address.as_str()), request).await?;

    let subject = "the settings of a broker";
    let found = answer.results.into_iter().find(|one| one.resource_type == BROKER);
    let found = found.ok_or_else(|| client.unanswered(ApiKey::DescribeConfigs, subject))?;
    client.check(ApiKey::DescribeConfigs, subject, found.error_code)?;
    Ok(found.configs)
}

/// What this cluster lacks of the encryption and the revocations of a source that is a tidelog. `None` if its release does
/// not tell them.
pub(crate) async fn missing(
    client: &Client,
    catalogue: &Catalogue,
) -> Result<Option<Vec<Problem>>, SourceError> {
    let settings = match broker_settings(client, None, &[PROTECTION_KEY]).await {
        // An older release demands the permission for ordinary settings.
        Err(error) if error.refusal() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => return Ok(None),
        settings => settings?,
    };
    let Some(encryption) = settings.iter().find(|one| one.name == ENCRYPTION_SETTING) else {
        return Ok(None);
    };
    let mut missing = Vec::new();

    if encryption.value.as_deref() == Some("true") && catalogue.master_key().is_none() {
        missing.push(Problem::NotEncrypted);
    }

    let revoked =
        settings.iter().filter_map(|one| one.name.strip_prefix(REVOKED_SETTING_PREFIX)?.parse().ok());
    missing.extend(
        revoked.filter(|id| !catalogue.revoked().contains_key(id)).map(|id| Problem::NotRevoked { id }),
    );
    Ok(Some(missing))
}

/// Stands for the result of [`missing`] if the source does not tell.
pub(crate) const UNTOLD: Problem = Problem::Unknown {
    what: "its encryption and its revoked certificates",
    consequence: "compare `tidelog keys status` and `tidelog certs revoked` of both clusters",
};

/// Tells the *local* groups from those of a mirror. A local group has offsets or queues, and all of them are in channels that
/// do not belong to the mirror. It asks the coordinator of each consumer group only once.
#[derive(Debug, Default)]
pub(crate) struct LocalGroups {
    channels: BTreeMap<String, BTreeSet<String>>,
}

impl LocalGroups {
    /// The local groups that `matches` selects. `others` are the channels that do not belong to the mirror.
    pub(crate) async fn find(
        &mut self,
        mirrors: &Mirrors,
        matches: &(dyn Fn(&str) -> bool + Sync),
        others: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, ErrorReply> {
        let mut local = BTreeSet::new();
        if others.is_empty() {
            return Ok(local);
        }

        let catalogue = mirrors.catalogue();
        self.channels.retain(|name, channels| !channels.is_empty() && catalogue.claim(name).is_some());
        for (name, group) in catalogue.share_groups().iter().filter(|(name, _)| matches(name)) {
            if !group.channels.is_empty() && group.channels.keys().all(|channel| others.contains(channel)) {
                local.insert(name.to_owned());
            }
        }

        let is_consumer_group =
            |name: &str| !is_coordinator_name(name) && !catalogue.share_groups().has_subscribed(name);
        let mut names: Vec<&str> = catalogue.claimed_names().collect();
        names.retain(|name| matches(name) && is_consumer_group(name));
        for name in names {
            if !self.channels.contains_key(name) {
                self.channels.insert(name.to_owned(), channels_of(mirrors, name).await?);
            }
            if self.channels.get(name).is_some_and(|read| !read.is_empty() && read.is_subset(others)) {
                local.insert(name.to_owned());
            }
        }
        Ok(local)
    }
}

/// The channels in which a consumer group has an offset or a member.
async fn channels_of(mirrors: &Mirrors, group: &str) -> Result<BTreeSet<String>, ErrorReply> {
    let found = mirrors.broker.ask(typed::consumer_group(group)).await?;
    let catalogue = mirrors.catalogue();
    let partitions = found.iter().flat_map(|group| &group.partitions);
    let channels = partitions.filter_map(|partition| catalogue.channel_of(partition.log.generation));
    Ok(channels.filter(|channel| channel.is_live()).map(|channel| channel.name.clone()).collect())
}
