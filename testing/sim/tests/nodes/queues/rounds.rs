//! How long a round of a queue waits for the workers of the last one.

use tidelog_wire::ids::RaftIndex;

use super::*;

/// The longest wait of a round.
const LIMIT: Duration = Duration::from_millis(5);
const MILLISECOND: Duration = Duration::from_millis(1);

/// A native worker that holds one job.
#[derive(Debug)]
struct BusyWorker {
    broker: Arc<Broker>,
    leader: NodeHandle,
    process: Process<Report>,
    place: PlacedLog,
    held: (u64, Record),
}

impl BusyWorker {
    fn request(&self, records_max: u32, acknowledgements: Vec<Acknowledgements>) -> TakeRequest {
        let group = GROUP.to_owned();
        let generation = self.place.1.generation;
        TakeRequest { group, generation, records_max, bytes_max: 1 << 20, wait_ms: 100, acknowledgements }
    }

    async fn accept_and_take(&mut self) {
        let holder = self.held.0;
        let offset = self.held.1.offset;
        let ranges = vec![Acknowledgement { first: offset, last: offset, kind: AcknowledgeType::Accept }];
        let request = self.request(1, vec![Acknowledgements { log: self.place.1, holder, ranges }]);
        let (taken, batches) =
            Box::pin(self.broker.queues().take_native(&request, &mut UnlimitedBudget)).await.unwrap();
        assert!(taken.is_acknowledged);
        self.held = (taken.holder, only_record(&batches[0]));
    }

    /// Accepts and takes twice, with a `pause` in between. Returns the index of the second entry.
    async fn return_after(mut self, pause: Duration) -> RaftIndex {
        self.accept_and_take().await;
        self.process.sleep(pause).await;
        self.accept_and_take().await;
        let queues = self.leader.readers().queues(self.place.0).unwrap();
        queues.read(|queues| queues.all().iter().next().unwrap().1.revision)
    }

    /// Accepts and takes, and after a `pause` asks whether there is work. Returns the time between the two answers. The second
    /// one needs no entry, so it comes as soon as its round begins.
    async fn probe_after(mut self, pause: Duration) -> Duration {
        self.accept_and_take().await;
        let answered = Clock::now(&self.process);
        let request = self.request(0, Vec::new());
        self.process.sleep(pause).await;
        let (taken, _) =
            Box::pin(self.broker.queues().take_native(&request, &mut UnlimitedBudget)).await.unwrap();
        assert!(taken.has_work);
        Clock::now(&self.process).saturating_sub(answered)
    }
}

impl Cluster {
    /// Returns the workers of a queue with enough jobs. Its followers pause, so the next round takes much longer than [`LIMIT`].
    async fn begin_before_slow_round<const N: usize>(&mut self) -> [BusyWorker; N] {
        self.begin().await;
        let place = self.channel_with("jobs", &[]).await;
        self.subscribe("jobs").await;
        for _ in 0..3 * N {
            self.add_job(place, b"short", ("kind", "any")).await;
        }

        let broker = self.leading_broker(place.0).unwrap();
        let mut workers = Vec::new();
        for _ in 0..N {
            let held = self.take_job(place).await;
            let leader = self.node(broker.node().get());
            let process = self.test.clone();
            workers.push(BusyWorker { broker: Arc::clone(&broker), leader, process, place, held });
        }

        for follower in self.nodes.iter().filter(|node| node.id != broker.node()) {
            self.processes.pause(follower.running.as_ref().unwrap().process.number, 20_000);
        }
        workers.try_into().unwrap()
    }

    /// Runs `work` with exact times. A scenario itself continues only every few milliseconds.
    async fn in_task<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let executor: Arc<dyn Executor> = Arc::new(self.test.clone());
        executor.start(work).await.unwrap()
    }
}

/// Regression: the first worker that returned began a round alone. The others waited for its commit, and then for their own.
#[test]
fn workers_that_return_in_time_share_one_entry() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [first, second, third] = cluster.begin_before_slow_round().await;
        let working = Box::pin(async move {
            tokio::join!(
                first.return_after(Duration::ZERO),
                second.return_after(MILLISECOND),
                third.return_after(4 * MILLISECOND)
            )
        });
        let entries = cluster.in_task(working).await;
        assert_eq!((entries.1, entries.2), (entries.0, entries.0));
    });
}

#[test]
fn a_worker_that_never_returns_delays_another_one_only_up_to_the_limit() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [staying, mut leaving] = cluster.begin_before_slow_round().await;
        let working =
            Box::pin(
                async move { tokio::join!(staying.probe_after(MILLISECOND), leaving.accept_and_take()) },
            );
        assert_eq!(cluster.in_task(working).await.0, LIMIT);
    });
}

#[test]
fn a_lone_worker_never_waits_for_a_round() {
    Cluster::for_queues().with_ordered_messages().play(async |cluster| {
        let [lone] = cluster.begin_before_slow_round().await;
        assert_eq!(cluster.in_task(Box::pin(lone.probe_after(MILLISECOND))).await, MILLISECOND);
    });
}
