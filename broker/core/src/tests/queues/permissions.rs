//! A queue joins a share group and channels, each with its own permissions. These tests check which ones a
//! request needs.

use super::*;

#[tokio::test]
async fn only_a_client_that_may_see_a_share_group_learns_its_name_from_the_log_start() {
    let Jobs { broker, node: _node, .. } = Jobs::with(LIMITS, &[("retention.finished", "true")], &[]).await;
    let held_by = async |client: &Broker| {
        for _ in 0..60 {
            let answer = client.monitoring().usage(UsageRequest::Starts { channel: "jobs".to_owned() }).await;
            let Ok(UsageAnswer::Starts(starts)) = answer else { return None };
            // The answer leaves out a leader that is slow.
            if let Some(first) = starts.first() {
                return Some(first.log.to_string());
            }
        }
        panic!("the leader does not answer")
    };

    assert_eq!(held_by(&broker).await.unwrap(), "queue: mail");
    let alice = broker.serve_as(Principal::User("alice".to_owned()));
    assert_eq!(held_by(&alice).await, None);
    change_access(&broker, AccessRequest::Allow(acl("user:alice", "describe", "channel:jobs"))).await;
    assert_eq!(held_by(&alice).await.unwrap(), "queue");
}

#[tokio::test]
async fn work_needs_group_and_channel_and_dead_letters_need_their_target() {
    let jobs = Jobs::start(&[]).await;
    let eve = jobs.broker.serve_as(Principal::User("eve".to_owned()));
    let group = || NAME.to_owned();
    let log = jobs.log;
    let letters = vec![(LETTERS.0.to_owned(), LETTERS.1.to_owned())];
    let queue = jobs.node.handle().catalogue().share_groups().of_channel("jobs").next().unwrap();
    let settle = |action| QueueRequest::Settle { group: group(), log, offsets: Vec::new(), action };
    let subscribe = |tenant| QueueRequest::Subscribe {
        group: group(),
        channel: "jobs".to_owned(),
        starts: Vec::new(),
        tenant,
    };

    let requests = [
        subscribe(None),
        QueueRequest::Acknowledge {
            group: group(),
            records: Acknowledgements { log, holder: 1, ranges: Vec::new() },
            report: None,
        },
        settle(DeadLetterAction::Retry),
        QueueRequest::DeadLetters { group: group(), log, from: Offset(0), count: 1, with_reports: true },
        QueueRequest::Reset { group: group(), starts: vec![(log, Offset(0))] },
        QueueRequest::Configure { group: group(), set: letters, reset: Vec::new(), only_new: false },
        QueueRequest::Delete { group: group(), channel: None },
        settle(DeadLetterAction::Discard),
        subscribe(Some(9)),
        QueueRequest::Restore { group: group(), log },
        QueueRequest::Relink { group: group(), log, copies: Vec::new() },
        QueueRequest::WriteLetters { log, frees_space: true, exceeds_limit: true },
        QueueRequest::ReadLetters { log, offsets: Vec::new(), with_records: true },
        QueueRequest::CheckLetters { log, known: None, offsets: Vec::new() },
        QueueRequest::Reserve(Reservation {
            group: group(),
            member: "a".to_owned(),
            node: NodeId(1),
            ticket: 1,
            is_over: false,
        }),
        QueueRequest::Manage { queue, stored_by: GROUP, step: QueueStep::Reset(vec![(log, Offset(0))]) },
    ];

    let steps = [
        ("describe", "cluster", 0),
        ("read,alter-configs", "group:mail", 0),
        ("read", "channel:jobs", 5),
        ("write", "channel:letters", 6),
    ];

    for (operations, resource, allowed) in steps {
        change_access(&jobs.broker, AccessRequest::Allow(acl("user:eve", operations, resource))).await;
        for (place, request) in requests.iter().enumerate() {
            let is_denied = matches!(
                eve.queues().answer(request.clone(), Bytes::new()).await,
                Err(BrokerError::Denied { .. })
            );
            assert_eq!(is_denied, place >= allowed, "{resource}: {request:?}");
        }

        let limits = TakeLimits { records_max: 1, bytes_max: 1, wait: Duration::ZERO, asks_in_turn: false };
        let taken = eve
            .queues()
            .take(NAME, &worker(1), &[log], limits, eve.queues().pending(), &mut CountingBudget::default())
            .await;
        assert_eq!(taken.is_ok_and(|taken| taken.logs.is_empty()), allowed > 0, "{resource}");
    }

    // To see a group is not to see its settings.
    let bob = jobs.broker.serve_as(Principal::User("bob".to_owned()));
    for (operation, sees_settings) in [("describe", false), ("describe-configs", true)] {
        change_access(&jobs.broker, AccessRequest::Allow(acl("user:bob", operation, "group:mail"))).await;
        let described = bob.queues().describe(NAME).await.unwrap().unwrap();
        assert_eq!(!described.settings.is_empty(), sees_settings, "{operation}");
    }
}
