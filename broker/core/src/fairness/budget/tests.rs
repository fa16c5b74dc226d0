use super::*;
use crate::Effects;

fn user(name: &str) -> Principal {
    Principal::User(name.to_owned())
}

/// A share with all that `owner` can get.
fn greedy(budget: &Arc<Budget>, owner: Option<&Principal>) -> Share {
    let mut share = budget.share(owner);
    while share.resize(share.amount + 1).is_ok() {}
    share
}

#[tokio::test(start_paused = true)]
async fn each_principal_leaves_a_quarter_and_is_named_while_it_holds_its_share() {
    let budget = Budget::new(1024, Effects::paused().clock);
    let [eve, bob, carol] = ["eve", "bob", "carol"].map(|name| greedy(&budget, Some(&user(name))));
    assert_eq!([eve.amount, bob.amount, carol.amount], [768, 192, 48]);
    assert_eq!(greedy(&budget, Some(&user("eve"))).amount, 0, "a second connection brings nothing");
    assert_eq!(greedy(&budget, None).amount, 16, "an administrator gets the rest");
    assert_eq!(budget.recently_refused(), None, "a peak is normal");

    tokio::time::advance(HELD_MIN).await;
    assert_eq!(budget.recently_refused(), Some(LimitUsage { owner: Some(user("eve")), used: 769, max: 588 }));
    drop((eve, bob, carol));
    assert_eq!(budget.recently_refused(), None);
    let state = budget.state.lock();
    assert_eq!((state.used, state.used_by.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn what_is_stored_and_what_is_about_to_be_stored_count_together() {
    let budget = Budget::new(100, Effects::paused().clock);
    let eve = user("eve");
    let far = budget.admit(&eve, 5, 70, || unreachable!("far from the limit, nothing is counted"));
    let stored = || StoredAmount { own: 70, all: 70 };
    assert_eq!(budget.admit(&eve, 1, 70, stored).unwrap_err().used, 76);
    assert!(budget.admit(&eve, 1, 70, || unreachable!("it was counted a moment ago")).is_err());

    drop(far.unwrap());
    assert!(budget.recently_refused().is_some());
    tokio::time::advance(REPORTED).await;
    assert_eq!(budget.recently_refused(), None);
    assert!(budget.admit(&user("bob"), 20, 70, || StoredAmount { own: 0, all: 70 }).is_ok());
}

/// Regression: after a request that only validated, its partitions counted for another second.
#[tokio::test(start_paused = true)]
async fn what_was_never_stored_does_not_count_after_a_refusal() {
    let budget = Budget::new(100, Effects::paused().clock);
    let eve = user("eve");
    let admit = |amount| budget.admit(&eve, amount, 100, || StoredAmount { own: 10, all: 10 });
    let validated = admit(60).unwrap();
    assert_eq!(admit(10).unwrap_err().used, 80);
    drop(validated);
    admit(10).unwrap();
}

/// Regression: a flood was never named if it paused for a second now and then.
#[tokio::test(start_paused = true)]
async fn a_principal_is_named_if_it_fills_a_queue_again_and_again() {
    let budget = Budget::new(1_000, Effects::paused().clock);
    let eve = user("eve");
    let burst = async |pause| {
        tokio::time::advance(pause).await;
        let taken: Vec<_> = std::iter::from_fn(|| budget.enqueue(&eve, 1, 100).ok()).collect();
        assert_eq!(taken.len(), 75);
    };
    for pause in [0, 100, 100, 100, 100, 100, 500, 500, 21_000, 500, 10_000, 10_000] {
        burst(Duration::from_millis(pause)).await;
        assert_eq!(budget.recently_refused(), None, "a few peaks are normal");
    }

    for pause in [PEAK_PAUSE_MAX, REPORTED / 2] {
        burst(pause).await;
        assert_eq!(
            budget.recently_refused(),
            Some(LimitUsage { owner: Some(eve.clone()), used: 76, max: 75 })
        );
    }
}

/// Story: wide requests of one user filled the queue and were never refused. The health verdict named the user that was.
#[tokio::test(start_paused = true)]
async fn the_principal_that_fills_a_queue_is_named_and_not_its_victim() {
    let budget = Budget::new(1_000, Effects::paused().clock);
    let eve = user("eve");
    let bob = user("bob");
    let _held = (budget.overdraw(&eve, 400), budget.overdraw(&bob, 16));
    for _ in 0..5 {
        budget.enqueue(&bob, 1, 100).unwrap_err();
        tokio::time::advance(PEAK).await;
    }
    assert_eq!(budget.recently_refused(), Some(LimitUsage { owner: Some(eve), used: 401, max: 63 }));
}
