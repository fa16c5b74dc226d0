//! Panics on the threads of a node. The hook of these tests does not end the process, so the
//! remaining threads must not hang.

use std::sync::Mutex;
use std::time::Duration;

use tidelog_state::command::{Command, MetaCommand};
use tidelog_wire::ids::{GroupId, TimestampMs};
use tokio::sync::watch;

use super::*;
use crate::Node;
use crate::runtime::SystemClock;
use crate::runtime::one_node::{TIMEOUT, config, serves};

/// A clock that panics on the thread with the given name. All threads of a node use it.
#[derive(Debug)]
struct PanickingClock {
    clock: SystemClock,
    thread: Mutex<Option<&'static str>>,
}

impl Clock for PanickingClock {
    fn now(&self) -> Duration {
        let trapped = *self.thread.lock().unwrap();
        assert!(
            trapped.is_none() || trapped != std::thread::current().name(),
            "the test makes this thread panic"
        );
        self.clock.now()
    }

    fn wall(&self) -> TimestampMs {
        self.clock.wall()
    }
}

/// Checks that a node reports a panic on `thread`, answers its callers, ends, and releases its data
/// directory.
async fn check_panic(thread: &'static str) {
    let dir = tempfile::tempdir().unwrap();
    let trap = Arc::new(PanickingClock { clock: SystemClock::default(), thread: Mutex::default() });
    let (told, mut heard) = watch::channel(Vec::<String>::new());
    let mut config = config(&dir);
    config.clock = Arc::<PanickingClock>::clone(&trap);

    // The end of one thread may end others, which are reported too.
    config.fatal = FatalHook::new(move |message| told.send_modify(|all| all.push(message.to_owned())));
    let again = config.clone();
    let node = Node::start(config).await.unwrap();
    serves(&node).await;

    *trap.thread.lock().unwrap() = Some(thread);
    let command = || Command::Meta(MetaCommand::MintProducer);
    let answer = node.submit(GroupId::META, command(), Duration::from_secs(1));
    let expected = format!("E1130 thread {thread} ");
    let heard = heard.wait_for(|all| all.iter().any(|message| message.starts_with(&expected)));
    drop(tokio::time::timeout(TIMEOUT, heard).await.expect("the panic is reported").unwrap());

    let answered = tokio::time::timeout(TIMEOUT, answer).await;
    assert!(answered.is_ok(), "a caller gets an answer");
    let ended = tokio::time::timeout(TIMEOUT, node.stop()).await;
    assert!(ended.is_ok(), "the node ends");
    drop(node);

    *trap.thread.lock().unwrap() = None;
    let node = Node::start(again).await.unwrap();
    serves(&node).await;
    node.abandon().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_of_the_raft_thread_blocks_no_caller() {
    check_panic("raft").await;
}

/// The thread panics during a write of raft-engine, which holds locks then.
#[tokio::test(flavor = "multi_thread")]
async fn a_panic_of_the_log_writer_blocks_no_caller() {
    check_panic("log-writer").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_of_the_apply_thread_blocks_no_caller() {
    check_panic("apply").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_of_the_checkpointer_blocks_no_caller() {
    check_panic("checkpointer").await;
}

/// Regression: if the hook returned after a failed sync on another thread, the next sync of the writer succeeded. So the
/// node acknowledged entries behind a hole.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_hook_has_returned_acknowledges_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let trap = Arc::new(PanickingClock { clock: SystemClock::default(), thread: Mutex::default() });
    let (told, mut heard) = watch::channel(false);
    let mut config = config(&dir);
    config.clock = Arc::<PanickingClock>::clone(&trap);
    config.fatal = FatalHook::new(move |_| told.send_modify(|has_heard| *has_heard = true));

    let node = Node::start(config).await.unwrap();
    serves(&node).await;

    *trap.thread.lock().unwrap() = Some("checkpointer");
    drop(tokio::time::timeout(TIMEOUT, heard.wait_for(|has_heard| *has_heard)).await.unwrap().unwrap());

    let answer =
        node.submit(GroupId::META, Command::Meta(MetaCommand::MintProducer), Duration::from_secs(1)).await;
    assert!(answer.is_err(), "{answer:?}");
    node.abandon().await;
}
