//! What one tenant can do to the queues and channels of another.

use std::time::Duration;

use tidelog_state::queues::{NEVER, Queue, RecordState, UnfinishedRecord};
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::TimestampMs;

use super::*;

const PRINCIPAL: &str = "errors.deadletterqueue.principal";

impl Jobs {
    async fn eve(&self, rules: &[(&str, &str)]) -> Arc<Broker> {
        for (operations, resource) in rules {
            change_access(&self.broker, AccessRequest::Allow(acl("user:eve", operations, resource))).await;
        }
        self.broker.serve_as(Principal::User("eve".to_owned()))
    }
}

async fn configure(client: &Broker, settings: &[(&str, &str)]) -> Result<(), BrokerError> {
    let changes = settings.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned())));
    client.queues().configure(NAME, changes.collect(), false).await
}

/// Regression: a client made its own channel the dead-letter channel of a foreign group, and read the failed records there.
#[tokio::test]
async fn only_a_reader_of_the_records_decides_where_their_letters_go() {
    let jobs = Jobs::start(&[LETTERS]).await;
    let eve = jobs.eve(&[("all", "group:*"), ("all", "channel:inbox"), ("all", "channel:letters")]).await;
    for change in [(LETTERS.0, "inbox"), (LETTERS.0, ""), COPIES] {
        assert!(matches!(configure(&eve, &[change]).await, Err(BrokerError::Denied { .. })), "{change:?}");
    }
}

/// Regression: a client that could only write to a channel made it its dead-letter channel. That stopped `retention.finished` there.
#[tokio::test]
async fn a_mere_writer_cannot_stop_the_retention_of_a_channel_with_its_letters() {
    let jobs = Jobs::start(&[]).await;
    create(&jobs.broker, "letters", &[("retention.finished", "true")]).await;
    let eve = jobs.eve(&[("all", "group:*"), ("write", "channel:letters"), ("read", "channel:jobs")]).await;
    assert!(matches!(configure(&eve, &[LETTERS]).await, Err(BrokerError::Denied { .. })));

    let own = "channel:letters";
    for rule @ (operation, resource) in
        [("read", own), ("alter-configs", own), ("create", own), ("create", "cluster")]
    {
        jobs.configure(&[(LETTERS.0, "")]).await.unwrap();
        jobs.eve(&[rule]).await;
        configure(&eve, &[LETTERS]).await.expect(operation);
        change_access(&jobs.broker, AccessRequest::Withdraw(acl("user:eve", operation, resource))).await;
    }
    configure(&eve, &[COPIES]).await.expect("the target stays");
}

/// Regression: a client lost its permission to write to a channel, and went on writing there through dead letters.
#[tokio::test]
async fn letters_wait_while_their_principal_lacks_a_permission() {
    for (operation, resource) in [("write", "channel:letters"), ("read", "channel:jobs")] {
        let jobs = Jobs::start(&[]).await;
        let letters = create(&jobs.broker, "letters", &[]).await;
        let eve =
            jobs.eve(&[("all", "group:*"), ("write", "channel:letters"), ("read", "channel:jobs")]).await;
        configure(&eve, &[LETTERS, (PRINCIPAL, "user:root")]).await.unwrap();
        change_access(&jobs.broker, AccessRequest::Withdraw(acl("user:eve", operation, resource))).await;
        jobs.append_plain(1).await;
        jobs.reject(0, 0).await;

        let waiting = jobs.until(|info| info.trouble.is_some() || info.dead == 0).await;
        assert!(waiting.trouble.unwrap().contains(&format!("user:eve, which lacks `{operation}`")));
        assert_eq!(jobs.letters(letters).await, []);

        jobs.configure(&[LETTERS]).await.unwrap();
        jobs.until(|info| info.dead_letters == 1).await;
    }
}

/// Regression: a worker had created its dead-letter channel, but lacked `alter-configs` on it. So a large job stayed dead, and
/// `retention.finished` freed no space behind it.
#[tokio::test]
async fn a_letter_exceeds_the_limit_of_a_channel_that_its_principal_may_create() {
    for resource in ["channel:letters", "cluster"] {
        let jobs = Jobs::with(LIMITS, &[("retention.finished", "true")], &[]).await;
        create(&jobs.broker, "letters", &[("max.message.bytes", "800")]).await;
        let eve =
            jobs.eve(&[("all", "group:*"), ("write", "channel:letters"), ("read", "channel:jobs")]).await;
        configure(&eve, &[LETTERS]).await.unwrap();
        jobs.broker.records().produce(jobs.log, batch_of(&[&"x".repeat(5_000)])).await.unwrap();
        jobs.reject(0, 0).await;

        let waiting = jobs.until(|info| info.trouble.is_some() || info.dead == 0).await;
        assert!(waiting.trouble.unwrap().contains("does not fit"));

        jobs.eve(&[("create", resource)]).await;
        jobs.until(|info| info.dead_letters == 1).await;
        assert!(jobs.stored().dead_letters[&Offset(0)].has_copy);
    }
}

/// Regression: the unfinished records of one tenant filled the limit of a raft group, and no other queue there delivered.
#[tokio::test]
async fn a_tenant_with_its_share_of_unfinished_records_stops_only_its_own_queues() {
    let jobs = Jobs::start(&[]).await;
    let eve = jobs.eve(&[("all", "group:eve-*"), ("read", "channel:jobs")]).await;
    for _ in 0..8 {
        jobs.append_plain(8_192).await;
    }

    let mut full = Queue::at(Offset(65_536), TimestampMs::ZERO);
    let waiting = UnfinishedRecord {
        state: RecordState::Waiting(NEVER),
        deliveries: 1,
        failures: 1,
        is_suspect: false,
        batch_max: None,
        copy: None,
    };

    (0..65_536).for_each(|offset| _ = full.set(Offset(offset), Some(waiting)));
    let full = full.into_change().to_bytes();
    for number in 0..9 {
        let group = format!("eve-{number}");
        eve.queues().subscribe(&group, "jobs", vec![(jobs.log, Offset(0))]).await.unwrap();
        if number > 0 {
            jobs.broker
                .queues()
                .answer(QueueRequest::Restore { group, log: jobs.log }, full.clone())
                .await
                .unwrap();
        }
    }

    let limits = TakeLimits { records_max: 1, bytes_max: 1 << 20, wait: Duration::ZERO, asks_in_turn: false };
    let taken = eve
        .queues()
        .take(
            "eve-0",
            &worker(1),
            &[jobs.log],
            limits,
            eve.queues().pending(),
            &mut CountingBudget::default(),
        )
        .await;
    assert_eq!(taken.unwrap().logs, []);
    assert_eq!(jobs.take(&worker(2), 1_000).await.len(), 1_000);
}

/// Regression: a client that may not discard dead letters wiped them with a reset to the first record, and one back to the end.
#[tokio::test]
async fn a_reset_that_forgets_dead_letters_needs_the_permission_to_discard_them() {
    let jobs = Jobs::start(&[]).await;
    let eve = jobs.eve(&[("read", "group:*"), ("read", "channel:jobs")]).await;
    jobs.append_plain(1).await;
    jobs.reject(0, 0).await;
    jobs.until(|info| info.dead_letters == 1).await;

    let reset = async |to: u64| {
        once_ready(async || eve.queues().reset(NAME, vec![(jobs.log, Offset(to))]).await).await
    };

    assert!(matches!(reset(0).await, Err(BrokerError::Denied { .. })));
    reset(1).await.expect("this one keeps the dead letter");
    assert_eq!(jobs.stored().dead_letters.len(), 1);
    jobs.eve(&[("delete", "group:*")]).await;
    reset(0).await.unwrap();
    assert_eq!(jobs.take(&worker(2), 9).await, [(0, 1)]);
}
