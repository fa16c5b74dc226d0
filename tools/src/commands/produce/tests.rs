//! A real signal cannot be timed to arrive between two steps. So a future stands in for it.

use std::future::ready;

use super::*;
use crate::local::{self, Layout};

/// Regression: each step of `produce` began to listen for signals anew. A signal between two steps was lost,
/// and the command went on.
#[tokio::test]
async fn a_signal_from_before_the_sending_ends_it() {
    let dir = tempfile::tempdir().unwrap();
    let one_node = local::Shape { nodes: Some(1), ..local::Shape::default() };
    let layout = Layout::make(dir.path(), one_node).unwrap();
    let client = online::connect(Some(layout.profile().as_path()), Timeouts::Look).unwrap();
    let (_input, chunks) = mpsc::channel(1);

    let sent = Box::pin(send(&client, "orders", Shape::default(), chunks, |_| {}, ready(Ok(())))).await;

    assert!(matches!(sent, Err(CliError::Interrupted)));
}
