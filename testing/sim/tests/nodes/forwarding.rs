//! Changes of the catalogue through a node that does not lead the meta group.

use tidelog_consensus::core::ProposeError;
use tidelog_state::cluster::settings::SettingsChange;

use super::*;

/// Regression: after a lost answer, a node sent the creation to the next node, which named the leader again. If
/// somebody had deleted the channel in between, it came back.
#[test]
fn a_creation_whose_answer_is_lost_is_not_sent_again() {
    let mut cluster = Cluster::new(1);
    cluster.settings.network.answer_loss_permille = 300;
    cluster.links = Links::new(Chance::new(1), cluster.settings.network);
    cluster.play(async |cluster| {
        cluster.begin().await;
        let mut unknown = 0;
        let mut created = 0;
        for number in 2..30 {
            let follows = |node: &NodeHandle| node.leader(GroupId::META) != Some(node.identity().node);
            let follower = cluster.handles().into_iter().find(follows).unwrap();
            let name = format!("channel-{number}");
            let uuid = ChannelUuid(number);
            let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 1 << 20 };

            match follower.change_catalogue(MetaCommand::create(vec![new]), TIMEOUT).await {
                Ok(Outcome::ChannelsCreated(results)) if results[0].is_ok() => created += 1,
                Err(ProposeError::MayHaveCommitted { .. }) => unknown += 1,
                other => panic!("channel {number}: {other:?}"),
            }

            let minted = follower.change_catalogue(MetaCommand::MintProducer, TIMEOUT).await;
            assert!(
                matches!(minted, Ok(Outcome::ProducerMinted(_))),
                "other commands are repeated: {minted:?}"
            );
        }
        assert!(unknown > 0 && created > 0, "{unknown} unknown, {created} created");
    });
}

/// Regression: the first attempt was applied, and its answer was lost. Another change made the retry stale, and the caller
/// got that refusal, which says that nothing was changed.
#[test]
fn the_refusal_of_a_retry_does_not_deny_the_first_attempt() {
    let mut cluster = Cluster::new(1);
    cluster.settings.network.answer_loss_permille = 300;
    cluster.links = Links::new(Chance::new(1), cluster.settings.network);
    cluster.play(async |cluster| {
        cluster.begin().await;
        cluster.pause(Duration::from_secs(10)).await;
        let mut unknown = 0;
        for token in 0..20 {
            let follows = |node: &NodeHandle| node.leader(GroupId::META) != Some(node.identity().node);
            let follower = cluster.handles().into_iter().find(follows).unwrap();
            let revision = follower.catalogue().cluster_settings().revision();
            let begin = MetaCommand::ChangeSettings(SettingsChange::BeginTrial { token, revision });
            let cancel = async {
                cluster
                    .wait("it is applied", |_| follower.catalogue().cluster_settings().trial() == Some(token))
                    .await;
                let cancel =
                    Command::Meta(MetaCommand::ChangeSettings(SettingsChange::CancelTrial { token }));
                cluster.done(GroupId::META, cancel, |outcome| *outcome == Outcome::Noted).await;
            };

            match tokio::join!(follower.change_catalogue(begin, TIMEOUT), cancel).0 {
                Ok(Outcome::Noted) => {}
                Err(ProposeError::MayHaveCommitted { .. }) => unknown += 1,
                other => panic!("trial {token} has begun, but the caller got {other:?}"),
            }
        }
        assert!(unknown > 0);
    });
}
