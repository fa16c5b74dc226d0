use futures_util::FutureExt as _;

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
    assert_eq!(budget.recently_refused(), Some(InUse { owner: Some(user("eve")), used: 769, max: 588 }));
    drop((eve, bob, carol));
    assert_eq!(budget.recently_refused(), None);
    let state = budget.state();
    assert_eq!((state.used, state.used_by.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn what_is_stored_and_what_is_about_to_be_stored_count_together() {
    let (budget, eve) = (Budget::new(100, Effects::paused().clock), user("eve"));
    let far = budget.admit((&eve, 5), 70, || unreachable!("far from the limit, nothing is counted"));
    let stored = || Stored { own: 70, all: 70 };
    assert_eq!(budget.admit((&eve, 1), 70, stored).unwrap_err().used, 76);
    assert!(budget.admit((&eve, 1), 70, || unreachable!("it was counted a moment ago")).is_err());
    drop(far.unwrap());
    assert!(budget.recently_refused().is_some());
    tokio::time::advance(REPORTED).await;
    assert_eq!(budget.recently_refused(), None);
    assert!(budget.admit((&user("bob"), 20), 70, || Stored { own: 0, all: 70 }).is_ok());
}

/// Story: one user had compressed batches waiting on a hundred connections. The batch of another one came after all of them.
#[tokio::test]
async fn a_principal_waits_for_one_turn_of_another_one_however_many_that_has_waiting() {
    let (turns, eve, bob) = (Turns::new(1), Some(user("eve")), Some(user("bob")));
    let running = turns.take(&eve).await;
    let mut waiting: Vec<_> =
        [&eve, &eve, &bob].into_iter().map(|client| Box::pin(turns.take(client))).collect();
    assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
    drop(running);
    let got: Vec<_> = waiting.iter_mut().map(|turn| turn.now_or_never().flatten()).collect();
    assert_eq!(got.iter().map(Option::is_some).collect::<Vec<_>>(), [false, false, true]);
}
