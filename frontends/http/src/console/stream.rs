//! The server-sent events that keep a page current. Each event is one JSON object:
//!
//! | field | meaning |
//! |---|---|
//! | `regions` | the HTML of each region that has changed since the last event |
//! | `time` | the verdict is current at this time; comes each second, so the script notices silence |
//! | `rows`, `cursor` | new records of a live tail, and where it continues after a reconnection |
//!
//! 1. The verdict and the page are rendered independently, so a slow page never delays the verdict.
//! 2. Streams of one page with the same user, roles and IP address share one feed, which is rendered once for all of them.
//! 3. A page that takes long is rendered less often. All such pages together get about 1 % of a core.
//!
//! Not here: the limit of streams, and their end after a logout or at a stop (`guard`), or if the reader is too
//! slow (`stall`).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use maud::{Html, html};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tidelog_messages::access::Attributes;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::pages::{Kind, Route, Tail};
use super::visit::{Visit, region};
use super::widgets::Tone;
use super::{text, verdict};
use crate::problem::Problem;

const TICK: Duration = Duration::from_secs(1);
/// A feed pauses this many times as long as it took to compute, for each open feed.
const PAUSE_FACTOR: u32 = 100;
/// Longest pause of a feed.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The id and the HTML of each region.
type Regions = Vec<(&'static str, Arc<str>)>;
/// The regions that were rendered last, and until when they are reused.
type Feed = tokio::sync::Mutex<Option<(Instant, Regions)>>;
/// The user with roles and address, and what is rendered.
type FeedKey = (Option<String>, Attributes, String);

/// The streams of a node.
pub(super) struct Feeds {
    /// The ticks of all streams count from here. So they wake up together, and share what is fresh.
    started: Instant,
    open: Mutex<BTreeMap<FeedKey, Weak<Feed>>>,
}

impl Default for Feeds {
    fn default() -> Self {
        Self { started: Instant::now(), open: Mutex::default() }
    }
}

impl Feeds {
    fn join(&self, key: FeedKey) -> Arc<Feed> {
        let mut open = self.open.lock();
        open.retain(|_, feed| feed.strong_count() > 0);
        let feed = open.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        open.insert(key, Arc::downgrade(&feed));
        feed
    }

    fn ticks(&self) -> Interval {
        let mut ticks = tokio::time::interval_at(self.started, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    /// The pause after work that has computed for `busy`.
    fn pause(&self, busy: Duration) -> Duration {
        let open = self.open.lock();
        let count = open.values().filter(|feed| feed.strong_count() > 0).count();
        busy.saturating_mul(PAUSE_FACTOR)
            .saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
            .min(PAUSE_MAX)
    }
}

/// Starts the stream of a page. It ends when the body of the response is dropped.
pub(super) fn open(feeds: &Arc<Feeds>, route: &'static Route, visit: Visit) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let (queue, mut queued) = mpsc::channel(1);
    tokio::spawn(Stream { feeds: Arc::clone(feeds), route, visit, queue }.run().boxed());

    let events = futures_util::stream::poll_fn(move |task| {
        queued.poll_recv(task).map(|next| next.map(Ok::<_, Infallible>))
    });
    (headers, Body::from_stream(events)).into_response()
}

struct Stream {
    feeds: Arc<Feeds>,
    route: &'static Route,
    visit: Visit,
    queue: mpsc::Sender<String>,
}

/// The reader has left.
struct ReaderGone;

impl Stream {
    async fn run(self) {
        tokio::select! {
            () = self.queue.closed() => {}
            Err(ReaderGone) = self.follow_verdict() => {}
            Err(ReaderGone) = self.follow_page() => {}
        }
    }

    async fn send(&self, message: Value) -> Result<(), ReaderGone> {
        // JSON has no line breaks, so no content can begin another event.
        self.queue.send(format!("data: {message}\n\n")).await.map_err(|_| ReaderGone)
    }

    fn feed(&self, what: String) -> Arc<Feed> {
        self.feeds.join((self.visit.caller.name().map(str::to_owned), self.visit.caller.attributes(), what))
    }

    async fn follow_verdict(&self) -> Result<Infallible, ReaderGone> {
        let in_full = self.route.is_overview();
        let feed = self.feed(format!("verdict {in_full}"));
        let mut ticks = self.feeds.ticks();
        let mut sent = BTreeMap::new();
        loop {
            ticks.tick().await;
            let render = async {
                let verdict = verdict::render(&self.visit.caller, in_full).await;
                (vec![("verdict", verdict.region.into_string().into())], TICK)
            };
            let regions = changed(&mut sent, fresh(&feed, Box::pin(render)).await);
            self.send(json!({ "regions": regions, "time": text::time(text::now()) })).await?;
        }
    }

    async fn follow_page(&self) -> Result<Infallible, ReaderGone> {
        let is_paced = match self.route.kind {
            Kind::Urgent => false,
            Kind::Live => true,
            Kind::Records if !self.visit.fields.text("follow").is_empty() => {
                return self.follow_records().await;
            }
            Kind::Records | Kind::Still | Kind::Form(_) => return std::future::pending().await,
        };

        let feed = self.feed(self.visit.link_with(&[]));
        let mut ticks = self.feeds.ticks();
        let mut sent = BTreeMap::new();
        loop {
            ticks.tick().await;
            let render = async {
                let (page, busy) = timed(self.route.render(&self.visit)).await;
                let mut regions = vec![trouble(page.as_ref().err())];
                let parts = page.into_iter().flat_map(|page| page.parts);
                regions.extend(parts.filter_map(|(id, part)| Some((id?, part.into_string().into()))));
                (regions, if is_paced { self.feeds.pause(busy).max(2 * TICK) } else { TICK })
            };

            let regions = changed(&mut sent, fresh(&feed, Box::pin(render)).await);
            if !regions.is_empty() {
                self.send(json!({ "regions": regions })).await?;
            }
        }
    }

    /// A live tail has a position of its own, so it shares nothing.
    async fn follow_records(&self) -> Result<Infallible, ReaderGone> {
        let _counted = self.feed(self.visit.link_with(&[]));
        let mut tail = Tail::new(&self.visit);
        let mut sent = BTreeMap::new();
        loop {
            let (step, busy) = timed(tail.step()).await;
            let regions = changed(&mut sent, vec![trouble(step.problem.as_ref())]);
            match step.news {
                Some((rows, cursor)) => {
                    self.send(json!({ "regions": regions, "rows": rows.into_string(), "cursor": cursor }))
                        .await?;
                }
                None if regions.is_empty() => {}
                None => self.send(json!({ "regions": regions })).await?,
            }
            tokio::time::sleep(self.feeds.pause(busy).clamp(TICK, 3 * TICK)).await;
        }
    }
}

/// The regions of a feed. If they are too old, `render` gives new ones and how long they last.
async fn fresh(feed: &Feed, render: BoxFuture<'_, (Regions, Duration)>) -> Regions {
    let mut last = feed.lock().await;
    if let Some((_, regions)) = last.as_ref().filter(|(until, _)| Instant::now() < *until) {
        return regions.clone();
    }

    let (regions, pause) = render.await;
    // They expire between two ticks, so that jitter does not skip one.
    *last = Some((Instant::now() + pause.saturating_sub(TICK / 2), regions.clone()));
    regions
}

/// The HTML of the regions that differ from what the reader has.
fn changed(sent: &mut BTreeMap<&'static str, Arc<str>>, regions: Regions) -> Vec<String> {
    let is_new =
        |(id, html): &(&'static str, Arc<str>)| sent.insert(id, Arc::clone(html)).as_ref() != Some(html);
    regions.into_iter().filter(is_new).map(|(_, html)| html.to_string()).collect()
}

/// The region that says why the rest of the page is no longer current.
fn trouble(problem: Option<&Problem>) -> (&'static str, Arc<str>) {
    let notice =
        |problem: &Problem| Tone::Warn.notice(&format!("The data below is out of date. {}", problem.message));
    let inner: Html = problem.map_or_else(|| html! {}, notice);
    ("trouble", region("trouble", inner).into_string().into())
}

/// The result of `work`, and how long it has computed, without its waits.
async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let mut work = pin!(work);
    let mut busy = Duration::ZERO;
    let polled = std::future::poll_fn(|task| {
        let began = Instant::now();
        let polled = work.as_mut().poll(task);
        busy += began.elapsed();
        polled
    });
    let result = polled.await;
    (result, busy)
}
