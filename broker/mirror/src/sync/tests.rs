//! A real node and a scripted source. Each test runs the rounds itself.

mod offsets;
mod plans;
mod protection;
mod rules;

use tidelog_broker::test_node::GROUP;
use tidelog_messages::kafka::{self, ApiKey, ErrorCode, Response};
use tidelog_messages::protocol::{MirrorPlan, MirrorSpec, NewChannel};
use tidelog_state::mirrors::MirrorChange;
use tidelog_wire::ids::ChannelUuid;

use super::*;
use crate::scripted::{Fixture, NAME, recorded};

const NONE: [&str; 0] = [];

fn spec(topics: &str) -> MirrorSpec {
    MirrorSpec { topics: vec![topics.to_owned()], groups: vec!["*".to_owned()], acls: true, rate: None }
}

fn codes(problems: &[MirrorProblem]) -> Vec<String> {
    let codes: BTreeSet<_> = problems.iter().map(|problem| problem.code.unwrap()).collect();
    codes.into_iter().map(String::from).collect()
}

/// The answer to DescribeConfigs for one resource.
fn configs(resource_type: i8, name: &str, values: &[(&str, &str)]) -> kafka::DescribeConfigsResult {
    let config = |(name, value): &(&str, &str)| kafka::DescribeConfigsResourceResult {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
        ..Default::default()
    };
    let resource_name = name.to_owned();
    let configs = values.iter().map(config).collect();
    kafka::DescribeConfigsResult { resource_type, resource_name, configs, ..Default::default() }
}

impl Fixture {
    /// A mirror of the topics `m-*`, with all groups and ACLs.
    async fn with_everything() -> Self {
        let fixture = Self::start(None).await;
        fixture.specify("m-*").await;
        fixture
    }

    async fn specify(&self, topics: &str) {
        let spec = Box::new(spec(topics));
        let cluster_id = "first".to_owned();
        self.change(MirrorChange::Create { spec, cluster_id, paused: false, adopted: Vec::new() }).await;
    }

    fn always(&self, response: Response) {
        self.source.with(|script| script.fixed.insert(response.api(), response));
    }

    fn describe(&self, results: Vec<kafka::DescribeConfigsResult>) {
        self.always(Response::DescribeConfigs(kafka::DescribeConfigsResponse {
            throttle_time_ms: 0,
            results,
        }));
    }

    async fn round(&self) -> Problems {
        let comparison = comparison(&self.mirrors, NAME).unwrap();
        let mut problems = Problems::default();
        Box::pin(compare(&self.mirrors, NAME, &comparison, &mut problems)).await.unwrap();
        problems
    }

    /// Waits until each copy has been complete, and ends where its source does.
    async fn caught_up(&self) {
        let topics = self.source.with(|script| script.topics.clone());
        let catalogue = self.mirrors.catalogue();
        for (channel, _) in catalogue.mirrored(NAME) {
            for ((log, _), source) in channel.logs().zip(&topics[&channel.name].logs) {
                let is_done = || {
                    self.bounds(log).is_some_and(|bounds| bounds[2] == source.end.unsigned_abs())
                        && self
                            .mirrors
                            .copier
                            .progress(log)
                            .is_some_and(|known| known.complete_at.is_some() && known.error.is_none())
                        && self.mirrors.catalogue().pending_on(GROUP).count() == 0
                };
                self.until("the copies", is_done).await;
            }
        }
    }

    async fn planned(&self) -> MirrorPlan {
        Box::pin(crate::plan::plan(&self.mirrors, NAME, &spec("m-*"), false)).await.unwrap()
    }

    fn setting(&self, channel: &str, name: &str) -> String {
        let all = self.mirrors.broker.channels().settings(channel).unwrap();
        all.into_iter().find(|one| one.setting.name() == name).unwrap().value
    }

    fn partitions(&self) -> Vec<String> {
        self.mirrors
            .catalogue()
            .mirrored(NAME)
            .map(|(one, _)| format!("{} {}", one.name, one.partitions()))
            .collect()
    }
}

#[tokio::test]
async fn channels_follow_their_topics_and_outlast_them() {
    let fixture = Fixture::start(None).await;
    fixture.specify("m-plain").await;
    let own = NewChannel { name: "m-open".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    fixture.mirrors.broker.channels().create_channel(own).await.unwrap();
    fixture.specify("*").await;
    for topic in ["m-open", "m-plain", "__consumer_offsets"] {
        fixture.source.with(|script| script.log(topic, 0).append(&["a"]));
    }

    fixture.always(recorded("describe-configs"));
    assert_eq!(codes(&fixture.planned().await.blockers), ["E2540"]);
    assert_eq!(codes(&fixture.round().await.failures), ["E2540"]);
    assert_eq!(fixture.partitions(), ["m-plain 1"]);
    assert_eq!(fixture.setting("m-plain", "retention.ms"), "259200000", "Kafka calls it a default");
    assert_eq!(fixture.setting("m-plain", "max.message.bytes"), "2000000");
    fixture.caught_up().await;

    fixture.source.with(|script| script.log("m-plain", 2).append(&["b"]));
    fixture.source.with(|script| script.log("m-compacted", 0).append(&["c"]));
    assert_eq!(codes(&fixture.round().await.warnings), NONE, "a channel can have each setting of Kafka 4.3");
    assert_eq!(fixture.partitions(), ["m-plain 3", "m-compacted 1"]);
    assert_eq!(fixture.setting("m-compacted", "cleanup.policy"), "compact");
    fixture.caught_up().await;

    fixture.source.with(|script| script.topics.retain(|name, _| name == "m-plain"));
    let values =
        [("retention.ms", "5"), ("read.only", "true"), ("min.insync.replicas", "2"), ("vendor.check", "on")];
    fixture.describe(vec![configs(2, "m-plain", &values)]);
    assert_eq!(codes(&fixture.round().await.warnings), ["E2543", "E2544"]);

    let found = ["retention.ms", "min.insync.replicas"].map(|name| fixture.setting("m-plain", name));
    assert_eq!(found, ["5", "1"]);
    assert!(!fixture.mirrors.catalogue().channel("m-plain").unwrap().settings.is_read_only());

    fixture.source.with(|script| script.topics.get_mut("m-plain").unwrap().id = ChannelUuid(9));
    fixture.source.with(|script| script.log("m-plain", 5).append(&["d"]));
    fixture.always(recorded("describe-configs-synonyms"));
    assert_eq!(codes(&fixture.round().await.warnings), ["E2543"]);
    assert_eq!(fixture.partitions(), ["m-plain 3", "m-compacted 1"]);
    assert_eq!(fixture.setting("m-plain", "retention.ms"), "5", "the new topic is another one");
}

#[test]
fn a_value_without_a_synonym_is_copied_and_extreme_ones_get_their_nearest_meaning() {
    let texts = |result: &kafka::DescribeConfigsResult| -> Vec<String> {
        settings::wanted(&result.configs).values.iter().map(|(setting, value)| setting.text(value)).collect()
    };
    let Response::DescribeConfigs(answer) = recorded("describe-configs-synonyms") else { panic!() };
    assert_eq!(texts(&answer.results[0]), ["2000000", "259200000"]);
    let extreme = [("max.message.bytes", "2147483647"), ("retention.bytes", "-7"), ("segment.bytes", "14")];
    assert_eq!(texts(&configs(2, "t", &extreme)), ["16777216", "-1"]);
}

#[tokio::test]
async fn a_user_with_a_limited_view_can_neither_plan_nor_promote() {
    let fixture = Fixture::with_everything().await;
    let Response::Metadata(mut metadata) = recorded("limited-metadata") else { panic!() };
    metadata.cluster_id = Some("first".to_owned());
    fixture.always(Response::Metadata(metadata));
    for name in ["limited-describe-acls", "limited-describe-configs", "limited-list-groups", "offset-fetch"] {
        fixture.always(recorded(name));
    }

    let plan = fixture.planned().await;
    assert!(plan.topics.len() == 9 && plan.topics.iter().all(|topic| topic.name != "m-open"), "{plan:?}");
    assert_eq!(plan.groups, ["m-at-end"]);

    let promotion = Box::pin(finish(&fixture.mirrors, NAME, &["m-plain".to_owned()].into())).await;
    for problems in [plan.blockers, fixture.round().await.failures, promotion.unwrap_err()] {
        let text = format!("{problems:?}");
        assert!(["E2542", "(29)", "(31)"].iter().all(|part| text.contains(part)), "{text}");
    }
    assert_eq!(fixture.partitions(), NONE, "a copy must know whether its source compacts");
}

#[tokio::test]
async fn a_plan_lists_what_would_go_wrong_and_changes_nothing() {
    let fixture = Fixture::with_everything().await;
    fixture.source.with(|script| {
        script.log("m-plain", 0);
        script.log("m-open", 0);
        script.topics.get_mut("m-open").unwrap().error = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    });

    let sized = |name: &str| kafka::DescribeLogDirsTopic {
        name: name.to_owned(),
        partitions: vec![kafka::DescribeLogDirsPartition { partition_size: 1 << 60, ..Default::default() }],
    };
    let topics = ["m-plain", "m-open", "m-deleted"].map(sized).into();
    let results = vec![kafka::DescribeLogDirsResult { topics, ..Default::default() }];
    fixture
        .always(Response::DescribeLogDirs(kafka::DescribeLogDirsResponse { results, ..Default::default() }));
    for name in ["describe-acls", "describe-configs", "list-groups", "offset-fetch"] {
        fixture.always(recorded(name));
    }

    fixture.until("the free space", || fixture.mirrors.broker.metrics().free_bytes.get() > 0).await;
    let plan = fixture.planned().await;
    assert_eq!(
        [codes(&plan.blockers), codes(&plan.warnings)],
        [&["E2541", "E2551"][..], &["E2545", "E2552", "E2591"]],
        "{plan:?}"
    );
    assert_eq!(
        (plan.blockers.len(), plan.needed_bytes, plan.groups.len(), plan.rules.len()),
        (2, Some(1 << 60), 5, 9)
    );

    let catalogue = fixture.mirrors.catalogue();
    assert_eq!((catalogue.channels().count(), catalogue.acls().len(), catalogue.claim_count()), (0, 0, 0));
    assert_eq!(codes(&fixture.round().await.failures), ["E2541"]);
}
