//! Share groups: list and describe.

use tidelog_messages::protocol::{
    ConsumerMemberInfo, QueueInfo, QueueUsage, SettingInfo, SubscriptionUsage, typed,
};
use tidelog_wire::ids::LogId;

use super::call;
use super::channels::channel_names;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// One share group, as far as the caller may see its channels.
#[derive(Clone, Debug)]
pub(crate) struct ShareGroupDetail {
    /// Its sums and its stuck queues, by channel.
    pub(crate) subscriptions: Vec<SubscriptionUsage>,
    /// Ordered by channel and partition.
    pub(crate) queues: Vec<NamedQueue>,
    pub(crate) members: Vec<ConsumerMemberInfo>,
    /// `None` without the permission to describe them.
    pub(crate) settings: Option<Vec<SettingInfo>>,
}

/// The queue of a share group in one partition.
#[derive(Clone, Debug)]
pub(crate) struct NamedQueue {
    pub(crate) channel: String,
    pub(crate) log: LogId,
    /// `None` if its leader has not answered.
    pub(crate) state: Option<QueueInfo>,
}

/// The subscriptions of share groups that the caller may see, with the sums of their queues.
pub(crate) async fn share_groups(caller: &HttpCaller) -> Result<QueueUsage, Problem> {
    Ok(caller.viewing()?.ask_here(typed::queue_usage()).await?)
}

/// One share group with its queues, members and settings.
pub(crate) async fn share_group(caller: &HttpCaller, name: &str) -> Result<ShareGroupDetail, Problem> {
    let broker = caller.viewing()?;
    let described = call(&broker, typed::share_group(name));
    let (described, usage) = tokio::join!(described, share_groups(caller));
    let info = described?.ok_or_else(|| Problem::missing(format!("share group `{name}`")))?;
    let all = usage?.subscriptions;
    let names = channel_names(&broker)?;
    let subscription = |channel: String| {
        let found = all.iter().find(|one| one.group == name && one.channel == channel).cloned();
        found.unwrap_or_else(|| SubscriptionUsage { group: name.to_owned(), channel, ..Default::default() })
    };
    let states = info.queues.into_iter().map(|queue| (queue.log, Some(queue)));
    let states = states.chain(info.unknown.into_iter().map(|log| (log, None)));
    let named = |(log, state): (LogId, _)| {
        Some(NamedQueue { channel: names.get(&log.generation)?.clone(), log, state })
    };
    let mut queues: Vec<_> = states.filter_map(named).collect();

    queues.sort_unstable_by(|one, other| (&one.channel, one.log).cmp(&(&other.channel, other.log)));
    Ok(ShareGroupDetail {
        subscriptions: info.channels.into_iter().map(subscription).collect(),
        queues,
        members: info.members,
        settings: broker.queues().settings(name).ok(),
    })
}
