//! Waits until nodes are ready: until `GET /readyz` on their admin HTTP returns 200.
//!
//! Another cluster may have the same ports, and answer until our process has noticed that and exited. So an answer
//! counts only if it names our process.
//!
//! Copying data to a new node may take hours. So the time limit applies to the time without
//! progress, not to the whole wait.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::admin::Page;
use super::layout::Layout;
use super::process::{Identity, NodeProcess};
use crate::error::{CliError, Result};

/// Time between two requests to a node that is not ready.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// How many characters of an unknown answer are shown.
const SHOWN_MAX: usize = 200;

/// The answer of a node.
#[derive(Debug, PartialEq, Eq)]
enum Readiness {
    Ready,
    NotYet {
        why: String,
        /// Increases while the node makes progress.
        progress: u64,
    },
}

impl Readiness {
    fn silent(why: String) -> Self {
        Self::NotYet { why, progress: 0 }
    }
}

/// Rounds in which all nodes must be ready at once.
const ROUNDS: u32 = 2;

/// Waits until all `nodes` are ready. Stops after `seconds` without progress of the node that it
/// waits for.
///
/// A node that was ready may need something again while another one is asked, because the cluster moves
/// its replicas. So all nodes must be ready in two rounds, one after the other.
///
/// # Errors
/// - [`CliError::NodeEnded`]: a process ended; the others keep running.
/// - [`CliError::NotReady`]: the time limit passed; all processes keep running.
pub(crate) async fn wait(layout: &Layout, nodes: &[u64], seconds: u64) -> Result<()> {
    let wait =
        async |node| wait_one(node, &layout.process(node), layout.addresses(node)?.admin, seconds).await;
    in_rounds(nodes, wait).await
}

/// Calls `wait` for all nodes until it returned at once for each of them in [`ROUNDS`] rounds.
async fn in_rounds(nodes: &[u64], mut wait: impl AsyncFnMut(u64) -> Result<bool>) -> Result<()> {
    let mut rounds = 0;
    while rounds < ROUNDS {
        rounds += 1;
        for node in nodes {
            if wait(*node).await? {
                rounds = 0;
            }
        }
    }
    Ok(())
}

/// Waits until one node is ready, as [`wait`] does. Returns whether it was not ready at first.
pub(crate) async fn wait_one(
    node: u64,
    process: &NodeProcess,
    admin: SocketAddr,
    seconds: u64,
) -> Result<bool> {
    let limit = Duration::from_secs(seconds);
    let mut since = Instant::now();
    let mut furthest = 0;
    let mut has_waited = false;
    loop {
        let Some(own) = process.running()? else { return Err(process.ended()) };
        let Readiness::NotYet { why, progress } = ask(admin, &own).await else { return Ok(has_waited) };
        has_waited = true;
        if progress > furthest {
            since = Instant::now();
            furthest = progress;
        }
        if since.elapsed() >= limit {
            return Err(CliError::NotReady { seconds, waiting_for: format!("node {node}: {why}") });
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Waits until a node answers, ready or not. Fails as [`wait`] does.
pub(crate) async fn wait_for_answer(layout: &Layout, node: u64, seconds: u64) -> Result<()> {
    let process = layout.process(node);
    let admin = layout.addresses(node)?.admin;
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(seconds) {
        let Some(own) = process.running()? else { return Err(process.ended()) };
        let page = Page::get(admin, "/readyz").await;
        if page.is_ok_and(|page| author(&page).is_some_and(|pid| own.is_or_started(pid))) {
            return Ok(());
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    Err(CliError::NotReady { seconds, waiting_for: format!("node {node} does not answer at {admin}") })
}

async fn ask(admin: SocketAddr, own: &Identity) -> Readiness {
    match Page::get(admin, "/readyz").await {
        Ok(page) if author(&page).is_some_and(|pid| own.is_or_started(pid)) => read(&page),
        Ok(_) => Readiness::silent(format!("another process than this node answers at {admin}")),
        Err(error) => Readiness::silent(error.to_string()),
    }
}

/// The id of the process that has sent a page.
fn author(page: &Page) -> Option<u32> {
    #[derive(Deserialize)]
    struct Author {
        pid: u32,
    }
    serde_json::from_str(&page.body).ok().map(|Author { pid }| pid)
}

/// With any other status than 200, the body names what is missing.
fn read(Page { is_ok, body }: &Page) -> Readiness {
    if *is_ok {
        return Readiness::Ready;
    }

    let missing: Option<UnreadyReasons> = serde_json::from_str(body).ok();
    let progress = missing.as_ref().map_or(0, UnreadyReasons::progress);
    let why = missing.and_then(UnreadyReasons::in_words);
    Readiness::NotYet { why: why.unwrap_or_else(|| body.chars().take(SHOWN_MAX).collect()), progress }
}

/// The fields of `/readyz` that show why a node is not ready.
#[derive(Debug, Deserialize)]
struct UnreadyReasons {
    halted: Vec<HaltedReplica>,
    unregistered_because: Option<String>,
    waiting_for_leader: Vec<u64>,
    waiting_for: Vec<WaitingReplica>,
    replicas_ready: u64,
    replicas_wanted: u64,
    snapshot_bytes: u64,
    recovery: Recovery,
}

/// A replica that does not count yet.
#[derive(Debug, Deserialize)]
struct WaitingReplica {
    group: u64,
    missing: String,
    held: u64,
    committed: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Recovery {
    logs_done: u64,
    bytes_walked: u64,
}

#[derive(Debug, Deserialize)]
struct HaltedReplica {
    reason: String,
}

impl UnreadyReasons {
    /// A sum of counters that only increase during recovery and while the node receives data.
    fn progress(&self) -> u64 {
        let held = self.waiting_for.iter().map(|replica| replica.held);
        let Recovery { logs_done, bytes_walked } = self.recovery;
        let all = held.chain([self.replicas_ready << 32, self.snapshot_bytes, logs_done, bytes_walked, 1]);
        all.fold(0, u64::saturating_add)
    }

    fn in_words(self) -> Option<String> {
        let halted = self.halted.into_iter().next().map(|halted| halted.reason);
        let waiting: Vec<String> = self.waiting_for_leader.iter().map(ToString::to_string).collect();
        let leaders = (!waiting.is_empty()).then(|| {
            format!(
                "raft groups {} have no known leader; a majority of their nodes must run",
                waiting.join(", ")
            )
        });
        let ready = self.replicas_ready;
        let wanted = self.replicas_wanted;
        let filled =
            self.waiting_for.into_iter().next().map(|WaitingReplica { group, missing, held, committed }| {
                let committed = committed.map(|committed| format!(" of {committed}")).unwrap_or_default();
                format!(
                    "{ready} of {wanted} replicas count; raft group {group}: {missing} (entry {held}{committed})"
                )
            });
        halted.or(self.unregistered_because).or(leaders).or(filled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn not_ok(body: &str) -> Readiness {
        read(&Page { is_ok: false, body: body.to_owned() })
    }

    fn why(answer: &str) -> String {
        match not_ok(answer) {
            Readiness::NotYet { why, .. } => why,
            Readiness::Ready => panic!("expected an answer that is not ready"),
        }
    }

    /// Regression: a node that had been ready needed a replica again while the next one was asked. An
    /// operator trusted the answers and replaced a third disk.
    #[tokio::test]
    async fn all_nodes_must_be_ready_in_two_rounds() {
        let mut asked = Vec::new();
        let wait = async |node| {
            asked.push(node);
            // The first node was not ready in the second round.
            Ok(asked.len() == 4)
        };
        in_rounds(&[0, 1, 2], wait).await.unwrap();
        assert_eq!(asked.len(), 3 + 3 + 3 + 3);
    }

    #[test]
    fn only_status_200_is_ready_and_others_name_the_reason() {
        assert_eq!(read(&Page { is_ok: true, body: "{}".to_owned() }), Readiness::Ready);
        assert_eq!(why("no leader"), "no leader");
        let body = r#"{"ready":false,"halted":[],"unregistered_because":"node 3 is too old","waiting_for_leader":[1,2],
            "waiting_for":[{"group":4,"replica":9,"missing":"it lacks committed entries","held":7,"committed":90}],
            "replicas_ready":2,"replicas_wanted":3,"snapshot_bytes":100,"recovery":{"logs_done":1,"bytes_walked":5}}"#;
        assert_eq!(why(body), "node 3 is too old");

        let answer = body.replace("\"node 3 is too old\"", "null");
        assert!(why(&answer).contains("groups 1, 2"));
        let answer = answer.replace("[1,2]", "[]");
        assert_eq!(
            why(&answer),
            "2 of 3 replicas count; raft group 4: it lacks committed entries (entry 7 of 90)"
        );

        let progress = |answer: &str| match not_ok(answer) {
            Readiness::NotYet { progress, .. } => progress,
            Readiness::Ready => u64::MAX,
        };
        assert!(
            progress(&answer.replace("100", "101")) > progress(&answer),
            "received snapshot bytes are progress"
        );
    }
}
