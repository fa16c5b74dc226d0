//! `tidelog cluster`: changes and compares the nodes of a cluster.
//!
//! The meta group records each change, and the nodes then carry it out step by step, even if nodes
//! crash meanwhile. You can interrupt a command that waits and repeat it: it continues to wait. The
//! nodes refuse an unsafe change with a reason before they change anything.
//!
//! | file | does |
//! |---|---|
//! | `init`, `bundle`, `install` | prepare a cluster of several machines |
//! | `status` | shows nodes, groups and changes in progress, also when the meta group has no leader |
//! | `members` | adds, removes and replaces nodes, and manages their processes on this machine |
//! | `leaders` | transfers leadership, drains nodes |
//! | `rebalance` | shows the plan of moves, waits for it, changes its settings |
//! | `config` | shows, sets and reverts cluster settings |
//! | `zones` | lists, adds and removes zones |
//! | `compare` | verifies that replicas are equal |
//! | `copies` | checks whether the cluster can do without a node |
//! | `raft_log` | moves the raft log of a stopped node to a volume and back |
//! | `recover` | recovers a single node whose raft log is lost |
//! | `survivor` | recovers the remaining node after a majority was lost |
//! | `settle` | waits until a change is complete |

pub(crate) mod arguments;
mod bundle;
pub(crate) mod compare;
mod config;
pub(crate) mod copies;
mod init;
mod install;
mod leaders;
mod members;
pub(crate) mod named;
mod raft_log;
mod rebalance;
mod recover;
pub(crate) mod settle;
mod status;
mod survivor;
mod zones;

use std::path::Path;

use arguments::Cluster;
use tidelog_client::Client;
use tidelog_wire::cluster_name::ClusterName;

use crate::error::Result;
use crate::online::{self, Timeouts};
use crate::output::Output;
use crate::times;

pub(crate) async fn run(cluster: Cluster, profile: Option<&Path>, output: &Output) -> Result<()> {
    let client = || online::reach(profile, Timeouts::Work);
    match cluster {
        Cluster::Init(asked) => init::run(asked, output),
        Cluster::Install(asked) => install::run(&asked, output),
        Cluster::Status => status::run(profile, output).await,
        Cluster::Name { name: new } => name(new, &client().await?, output).await,
        Cluster::Config(asked) => Box::pin(config::run(asked, profile, output)).await,
        Cluster::AddNode(add) => Box::pin(members::add(add, profile, output)).await,
        Cluster::RemoveNode(remove) => Box::pin(members::remove(remove, profile, output)).await,
        Cluster::ReplaceNode(replace) => Box::pin(members::replace(replace, profile, output)).await,
        Cluster::Zone(zone) => zones::run(zone, &client().await?, output).await,
        Cluster::TransferLeader(transfer) => leaders::transfer(&transfer, &client().await?, output).await,
        Cluster::Drain(drain) => Box::pin(leaders::drain(&drain, &client().await?, output)).await,
        Cluster::Rebalance(asked) => Box::pin(rebalance::run(&asked, &client().await?, output)).await,
        Cluster::ConfirmTime => {
            let client = client().await?;
            let time = times::now();
            client.admin().confirm_time(time).await?;
            let text = format!("the time is confirmed: {}", times::to_the_second(time));
            output.show(&text, &serde_json::json!({ "time": time }));
            Ok(())
        }
        Cluster::MoveRaftLog(asked) => raft_log::run(&asked, output),
        Cluster::Recover(recover) => Box::pin(recover::run(&recover, profile, output)).await,
        Cluster::Compare(compare) if !compare.data_dirs.is_empty() => {
            compare::offline(&compare.data_dirs, output)
        }
        Cluster::Compare(compare) => compare::online(&compare, profile, output).await,
    }
}

async fn name(new: Option<ClusterName>, client: &Client, output: &Output) -> Result<()> {
    let old = client.admin().cluster_name().await?;
    let id = client.cluster_id();
    let shown = ClusterName::or_id(old.clone(), id);
    let (text, name) = match new.map(|new| new.to_string()) {
        Some(new) => {
            client.admin().rename_cluster(&new).await?;
            (format!("cluster {shown} has the name {new} now"), Some(new))
        }
        None if old.is_some() => (shown, old),
        None => (format!("cluster {shown} has no name: `tidelog cluster name NAME` gives it one"), None),
    };
    output.show(&text, &serde_json::json!({ "name": name, "cluster_id": id }));
    Ok(())
}
