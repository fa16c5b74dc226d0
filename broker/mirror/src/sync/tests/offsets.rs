//! The offsets of consumer groups and share groups.

use tidelog_broker::test_node::{LIMITS, acl, change_access};
use tidelog_broker::{Broker, Effects, GroupSettings, Limits, Principal};
use tidelog_messages::protocol::{AccessRequest, ConsumerRequest, JobProgress, MirrorJob, MirrorWork};
use tidelog_node::runtime::{Clock, SystemClock};
use tidelog_wire::ids::{NodeId, Offset};

use super::*;

impl Fixture {
    /// A complete copy of ten records in `m-in` and in `m-out`.
    pub(super) async fn with_pipeline() -> Self {
        let fixture = Self::with_everything().await;
        for topic in ["m-in", "m-out"] {
            fixture.source.with(|script| script.log(topic, 0).append(&["a"; 10]));
        }
        fixture.round().await;
        fixture.caught_up().await;
        fixture
    }

    fn list_job(&self, protocol_type: &str, state: &str) {
        let group_id = "job".to_owned();
        let protocol_type = protocol_type.to_owned();
        let group_state = state.to_owned();
        let groups = vec![kafka::ListedGroup { group_id, protocol_type, group_state, ..Default::default() }];
        self.always(Response::ListGroups(kafka::ListGroupsResponse { groups, ..Default::default() }));
    }

    /// Runs a round in which the group `job` of the source has this answer for `m-in`. Returns its commits here.
    async fn job_after(&self, committed_offset: i64, error_code: ErrorCode) -> String {
        let partitions = vec![kafka::OffsetFetchResponsePartition { committed_offset, ..Default::default() }];
        let topics = vec![kafka::OffsetFetchResponseTopic { name: "m-in".to_owned(), partitions }];
        let groups = vec![kafka::OffsetFetchResponseGroup { group_id: "job".to_owned(), topics, error_code }];
        self.always(Response::OffsetFetch(kafka::OffsetFetchResponse { groups, ..Default::default() }));
        self.round().await;
        self.commits("job").await
    }

    /// The offsets and their metadata, as a client reads them.
    async fn commits(&self, group: &str) -> String {
        let request = kafka::OffsetFetchRequestGroup { group_id: group.to_owned(), ..Default::default() };
        let answer = self.mirrors.broker.consumer_groups().fetch_offsets(request).await;
        assert_eq!(answer.error_code, ErrorCode::NONE);
        let texts = answer.topics.into_iter().flat_map(|topic| topic.partitions).map(|one| {
            assert_eq!(one.committed_leader_epoch, -1);
            format!("{}{}", one.committed_offset, one.metadata.unwrap())
        });
        texts.collect::<Vec<_>>().join(",")
    }

    /// Pauses the mirror. Returns the outcome and the messages of `verify` for groups.
    async fn verified_groups(&self, run: u64) -> String {
        self.change(MirrorChange::Pause { paused: true }).await;
        loop {
            let job = MirrorJob { run, work: MirrorWork::VerifyRest };
            if let JobProgress::Checks(checks) = self.job(job).await {
                return format!("{:?} {:?}", checks[2].outcome, checks[2].messages);
            }
        }
    }

    pub(super) async fn finished(&self, topic: &str) -> Result<LastOffsets, Vec<MirrorProblem>> {
        Box::pin(finish(&self.mirrors, NAME, &[topic.to_owned()].into())).await
    }
}

#[tokio::test]
async fn the_recorded_groups_get_their_offsets_and_an_open_transaction_prevents_a_promotion() {
    let fixture = Fixture::with_everything().await;
    let plain = [0, 1, 2].map(|partition| ("m-plain", partition, 0));
    for (topic, partition, at) in
        plain.into_iter().chain([("m-trimmed", 0, 36), ("m-compacted", 0, 0), ("m-compacted", 0, 111)])
    {
        fixture.source.with(|script| {
            script.log(topic, partition).replay(at, &format!("fetch-{topic}-{partition}-at-{at}"));
        });
    }

    fixture.always(recorded("describe-configs"));
    fixture.round().await;
    fixture.caught_up().await;
    fixture.always(recorded("list-groups"));
    fixture.always(recorded("offset-fetch"));
    assert_eq!(codes(&fixture.round().await.failures), NONE);

    for (group, expected) in [
        ("m-at-end", "80,0"),
        ("m-in-batch", "78note é 3"),
        ("m-rewound", "12"),
        ("m-below-start", "1"),
        ("m-in-gap", "1"),
        ("m-pending", "3"),
        ("m-beyond-end", "12"),
    ] {
        assert_eq!(fixture.commits(group).await, expected, "{group}");
    }

    fixture.always(recorded("offset-fetch-stable"));
    assert_eq!(codes(&fixture.finished("m-plain").await.unwrap_err()), ["E2549"]);
    let asked = fixture.source.with(|script| script.asked[&ApiKey::OffsetFetch].clone());
    assert!(matches!(asked, kafka::Request::OffsetFetch(request) if request.require_stable));
    assert_eq!(fixture.commits("m-pending").await, "3");
    fixture.finished("m-trimmed").await.unwrap();
}

#[tokio::test]
async fn an_offset_waits_for_the_output_that_was_written_before_it() {
    let fixture = Fixture::with_pipeline().await;
    let ok = ErrorCode::NONE;
    fixture.list_job("consumer", "Stable");
    assert_eq!(fixture.job_after(2, ok).await, "2");

    let unavailable =
        kafka::PartitionData { error_code: ErrorCode::KAFKA_STORAGE_ERROR, ..Default::default() };
    fixture.source.with(|script| {
        script.log("m-out", 0).answers.insert((10, false), unavailable);
        script.log("m-out", 0).append(&["result"]);
    });
    assert_eq!(fixture.job_after(7, ok).await, "2");
    assert_eq!(codes(&fixture.round().await.warnings), ["E2547"]);

    fixture.source.with(|script| script.log("m-out", 0).answers.clear());
    fixture.caught_up().await;
    assert_eq!(fixture.job_after(7, ok).await, "7");

    assert_eq!(codes(&fixture.finished("m-in").await.unwrap().members), ["E2548"]);
    fixture.list_job("consumer", "Empty");
    let before = fixture.finished("m-in").await.unwrap();
    assert_eq!(before.members, []);
    assert_eq!(fixture.finished("m-in").await.unwrap(), before);
    assert_eq!(fixture.job_after(1, ok).await, "1", "a rewind");
    assert_ne!(fixture.finished("m-in").await.unwrap(), before);
}

#[tokio::test]
async fn only_the_coordinator_of_the_source_ends_a_copied_commit_and_never_that_of_a_client() {
    let fixture = Fixture::with_pipeline().await;
    let ok = ErrorCode::NONE;
    fixture.list_job("consumer", "Empty");
    assert_eq!(fixture.job_after(4, ok).await, "4");
    fixture.always(Response::ListGroups(kafka::ListGroupsResponse::default()));
    fixture.always(recorded("find-coordinator"));
    assert_eq!(fixture.job_after(-1, ErrorCode::COORDINATOR_NOT_AVAILABLE).await, "4");
    assert_eq!(codes(&fixture.finished("m-in").await.unwrap_err()), ["E2569"]);
    assert_eq!(fixture.job_after(-1, ok).await, "");

    fixture.list_job("consumer", "Empty");
    assert_eq!(fixture.job_after(5, ok).await, "5");
    let name = "job".to_owned();
    let offsets = vec![(fixture.log("m-in", 0), Offset(5))];
    Box::pin(
        fixture.mirrors.broker.consumer_groups().answer(ConsumerRequest::CommitOffsets { name, offsets }),
    )
    .await
    .unwrap();
    assert_eq!(fixture.job_after(-1, ok).await, "5");
    assert_eq!(fixture.job_after(8, ok).await, "5");

    let client = fixture.mirrors.client(NAME, None);
    let adopted = ["m-in".to_owned()].into();
    Box::pin(yield_commits(&fixture.mirrors, &client, &spec("m-*"), &adopted)).await.unwrap();
    assert_eq!(fixture.commits("job").await, "5");
    assert_eq!(fixture.job_after(9, ok).await, "9");

    let generations = vec![fixture.log("m-in", 0).generation];
    fixture.change(MirrorChange::Recopy { generations, cluster_id: "first".to_owned() }).await;
    fixture.until("the deletion", || fixture.mirrors.catalogue().channel("m-in").is_none()).await;
    assert_eq!(fixture.job_after(-1, ok).await, "", "the commit is of an older generation");
    // Regression: it came back with the end of the link.
    fixture.change(MirrorChange::Delete).await;
    assert_eq!(fixture.commits("job").await, "");
}

#[tokio::test]
async fn a_queue_gets_the_first_unfinished_offset_and_the_settings() {
    let fixture = Fixture::with_pipeline().await;
    fixture.list_job("share", "Stable");
    let limit = "share.delivery.count.limit";
    let letters = tidelog_state::queues::DEAD_LETTERS;
    for (start_offset, target, expected) in
        [(6, "payroll", (6, None)), (3, "m-out", (3, Some("m-out"))), (99, "", (10, Some("")))]
    {
        let of_group = configs(32, "job", &[(limit, "7"), (letters, target)]);
        fixture.describe(vec![configs(2, "m-in", &[]), configs(2, "m-out", &[]), of_group]);
        let partitions = vec![kafka::ShareOffsetsPartitionResponse { start_offset, ..Default::default() }];
        let topics = vec![kafka::ShareOffsetsTopicResponse {
            topic_name: "m-in".to_owned(),
            partitions,
            ..Default::default()
        }];
        let groups = vec![kafka::ShareOffsetsGroupResponse {
            group_id: "job".to_owned(),
            topics,
            ..Default::default()
        }];

        fixture.always(Response::DescribeShareGroupOffsets(kafka::DescribeShareGroupOffsetsResponse {
            throttle_time_ms: 0,
            groups,
        }));
        assert_eq!(fixture.round().await.failures, []);

        let start = fixture.mirrors.broker.queues().describe("job").await.unwrap().unwrap().queues[0].start;
        let settings = fixture.mirrors.catalogue().share_groups().get("job").unwrap().settings.clone();
        assert_eq!((start.get(), settings.get(letters).map(String::as_str)), expected);
        assert_eq!(settings[limit], "7");
    }
    assert_eq!(codes(&fixture.finished("m-in").await.unwrap().members), ["E2548"]);

    // Regression: `verify` did not compare these settings.
    assert_eq!(fixture.verified_groups(1).await, "Ok []");
    fixture.describe(vec![configs(32, "job", &[(limit, "8")])]);
    let found = fixture.verified_groups(2).await;
    assert!(found.starts_with("Different") && found.contains(limit), "{found}");
}

/// Regression: `verify` looked only at the commits of the source.
#[tokio::test]
async fn verify_finds_a_copied_commit_of_a_deleted_group() {
    let fixture = Fixture::with_pipeline().await;
    fixture.list_job("consumer", "Empty");
    assert_eq!(fixture.job_after(7, ErrorCode::NONE).await, "7");
    assert_eq!(fixture.verified_groups(1).await, "Ok []");

    fixture.always(Response::ListGroups(kafka::ListGroupsResponse::default()));
    fixture.always(Response::OffsetFetch(kafka::OffsetFetchResponse::default()));
    fixture.always(recorded("find-coordinator"));
    let found = fixture.verified_groups(2).await;
    assert!(found.starts_with("Different") && found.contains("none at the source"), "{found}");
}

#[tokio::test]
async fn a_recorded_group_without_a_listed_state_has_no_members() {
    let fixture = Box::pin(Fixture::start(None)).await;
    fixture.always(recorded("find-coordinator"));
    fixture.always(recorded("describe-groups"));
    let client = fixture.mirrors.client(NAME, None);
    let group = groups::Group::unlisted(&client, "m-at-end").await.unwrap();
    assert_eq!(group.has_members(&client).await, Ok(false));
}

/// Regression: the offsets of a transaction were stored before its marker, so a failover aborted the output and skipped the input.
#[tokio::test]
async fn an_offset_waits_for_an_open_transaction_and_for_a_hidden_topic() {
    let fixture = Fixture::with_pipeline().await;
    let ok = ErrorCode::NONE;
    fixture.source.with(|script| script.log("m-open", 0).replay(0, "fetch-m-open-0-at-0"));
    fixture.round().await;
    fixture.caught_up().await;
    fixture.list_job("consumer", "Stable");
    assert_eq!(fixture.job_after(7, ok).await, "");
    assert_eq!(codes(&fixture.round().await.warnings), ["E2547"]);

    fixture.source.with(|script| {
        let log = script.log("m-open", 0);
        log.start = 30;
        log.end = 30;
    });
    fixture.caught_up().await;
    assert_eq!(fixture.job_after(7, ok).await, "7");

    let answer = |error| fixture.source.with(|script| script.topics.get_mut("m-out").unwrap().error = error);
    answer(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    assert_eq!(fixture.job_after(9, ok).await, "7");
    assert_eq!(codes(&fixture.round().await.warnings), ["E2543", "E2547"]);
    answer(ok);
    assert_eq!(fixture.job_after(9, ok).await, "9");
}

#[tokio::test]
async fn a_reader_may_neither_copy_nor_yield_commits() {
    let fixture = Fixture::with_pipeline().await;
    let broker = &fixture.mirrors.broker;
    let logs = vec![fixture.log("m-in", 0)];
    let bob = broker.serve_as(Principal::User("bob".to_owned()));
    for (operation, resource, is_allowed) in
        [("all", "group:*", false), ("all", "channel:*", false), ("alter", "cluster", true)]
    {
        change_access(broker, AccessRequest::Allow(acl("user:bob", operation, resource))).await;
        for request in [
            ConsumerRequest::CopyCommits {
                name: "job".to_owned(),
                commits: Vec::new(),
                remove: logs.clone(),
            },
            ConsumerRequest::YieldCommits { name: "job".to_owned(), logs: logs.clone() },
        ] {
            let answer = Box::pin(bob.consumer_groups().answer(request)).await;
            assert_eq!(answer.is_ok(), is_allowed, "{answer:?}");
        }
    }
}

/// Two hours pass in a second.
#[derive(Debug, Default)]
struct FastClock(SystemClock);

impl Clock for FastClock {
    fn now(&self) -> Duration {
        self.0.now() * 7_200
    }

    fn wall(&self) -> TimestampMs {
        self.0.wall()
    }
}

#[tokio::test]
async fn a_copied_offset_outlasts_a_younger_one_of_a_client() {
    let fixture = Fixture::with_pipeline().await;
    fixture.list_job("consumer", "Empty");
    assert_eq!(fixture.job_after(4, ErrorCode::NONE).await, "4");

    let own = ConsumerRequest::CommitOffsets {
        name: "own".to_owned(),
        offsets: vec![(fixture.log("m-in", 0), Offset(5))],
    };
    Box::pin(fixture.mirrors.broker.consumer_groups().answer(own)).await.unwrap();

    let limits = Limits { groups: GroupSettings { offsets_kept: Duration::ZERO, ..LIMITS.groups }, ..LIMITS };
    let handle = &fixture.mirrors.handle;
    let effects = Effects { clock: Arc::new(FastClock::default()), ..Effects::system() };
    let hurried = Arc::new(Broker::new(NodeId(0), limits, BTreeSet::new(), handle.metrics(), effects));
    hurried.attach(handle.clone());

    let has =
        |name| handle.readers().consumer_groups(GROUP).unwrap().read(|state| state.group(name).is_some());
    fixture.until("the expiry", || !has("own")).await;
    assert!(has("job"));
}
