//! The limits of a round's wait. `testing/sim/tests/nodes/queues/rounds.rs` has it with real workers.

use super::*;

const fn any_job() -> Job {
    Job::Look { moves_on: false }
}

#[tokio::test(start_paused = true)]
async fn a_round_waits_no_longer_than_the_last_one_took() {
    let effects = Effects::paused();
    let (_sender, mut inbox) = mpsc::channel(JOBS_MAX);
    let begun = effects.now();
    let took = Duration::from_millis(2);
    effects.sleep(took).await;

    ExpectedJobs::after_round(&effects, begun, 2).gather(&effects, &mut inbox, &mut vec![any_job()]).await;

    assert_eq!(effects.now(), begun + took * 2);
}

/// Regression: a round added a full inbox to the jobs that it had. Under overload, each round could be larger than the last one.
#[tokio::test(start_paused = true)]
async fn a_round_that_waits_gets_no_more_jobs_than_the_limit() {
    let effects = Effects::paused();
    let (sender, mut inbox) = mpsc::channel(JOBS_MAX);
    (0..JOBS_MAX).for_each(|_| sender.try_send(any_job()).unwrap());
    let awaited = ExpectedJobs { jobs: 2 * JOBS_MAX, until: effects.after(GATHER_MAX) };
    let mut jobs = vec![any_job()];

    awaited.gather(&effects, &mut inbox, &mut jobs).await;

    assert_eq!((jobs.len(), inbox.len()), (JOBS_MAX, 1));
    assert!(!effects.has_passed(awaited.until), "a full round begins at once");
}
