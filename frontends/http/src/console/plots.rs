//! Plots of the last hour, and the small trend of a lag, as SVG.
//!
//! - A line stops where samples are missing. So an outage never looks like a steady rate.
//! - The SVG has placeholders for colours. The style sheet replaces them for light and dark pages.
//! - The legend has the newest and the highest value as text, so nobody depends on the picture.

use maud::{Html, html};
use parking_lot::Mutex;
use plotters::coord::Shift;
use plotters::prelude::*;
use tidelog_messages::protocol::{SAMPLE_SECONDS, Sample};
use tidelog_wire::ids::TimestampMs;

use super::text;

/// Placeholders for the colours of the two lines.
const LINES: [RGBColor; 2] = [RGBColor(0, 0, 1), RGBColor(0, 0, 2)];
/// Placeholder for the colour of the grid.
const GRID: RGBColor = RGBColor(0, 0, 3);
const MINUTE_MS: i64 = 60_000;
/// Widths of a plot and the distance of its labels, in minutes. A young cluster gets a narrow one.
const SPANS: [(i64, i64); 4] = [(5, 1), (15, 5), (30, 10), (60, 15)];
/// Without a new sample, the plots move on after this time.
const REDRAWN_MS: i64 = 15_000;
/// A sample counts as the present for this long.
const PRESENT_MS: i64 = 4 * SAMPLE_MS;
const SAMPLE_MS: i64 = SAMPLE_SECONDS.cast_signed() * 1000;

/// Points without a gap between them.
type Run = Vec<(i64, u64)>;
type DrawResult = Result<(), Box<dyn std::error::Error>>;
/// The name of a line, and its value in a sample.
type Line = (&'static str, fn(&Sample) -> Option<u64>);

struct Plot {
    title: &'static str,
    lines: [Line; 2],
    unit: fn(u64) -> String,
    /// The factor between two units.
    step: u64,
}

const PLOTS: [Plot; 4] = [
    Plot {
        title: "Records per second",
        lines: [("in", |at| Some(at.records_in_per_second)), ("out", |at| Some(at.records_out_per_second))],
        unit: text::short_count,
        step: 1000,
    },
    Plot {
        title: "Bytes per second",
        lines: [("in", |at| Some(at.bytes_in_per_second)), ("out", |at| Some(at.bytes_out_per_second))],
        unit: text::bytes,
        step: 1024,
    },
    Plot {
        title: "Append latency",
        lines: [("median", |at| at.append_us_p50), ("p99", |at| at.append_us_p99)],
        unit: text::microseconds,
        step: 1000,
    },
    Plot {
        title: "Fsync time",
        lines: [("median", |at| at.fsync_us_p50), ("p99", |at| at.fsync_us_p99)],
        unit: text::microseconds,
        step: 1000,
    },
];

/// The part of the time axis that the plots show.
struct Window {
    times: std::ops::Range<i64>,
    labels: Vec<i64>,
}

/// The plots that were drawn last. All callers get the same, and they change only every few seconds.
#[derive(Default)]
pub(super) struct Cache(Mutex<Option<(Vec<Sample>, TimestampMs, Html)>>);

impl Cache {
    /// All plots of `samples`, up to the present.
    pub(super) fn history(&self, samples: Vec<Sample>) -> Html {
        let now = TimestampMs(text::now().get() / REDRAWN_MS * REDRAWN_MS);
        let mut last = self.0.lock();
        last.take_if(|(drawn, at, _)| *at != now || *drawn != samples);
        let (_, _, plots) = last.get_or_insert_with(|| {
            let plots = history(&samples, now);
            (samples, now, plots)
        });
        plots.clone()
    }
}

/// All plots of `samples`, which end at `now`.
fn history(samples: &[Sample], now: TimestampMs) -> Html {
    let end = samples.last().map_or(now, |last| last.time.max(now)).get();
    let age = end.saturating_sub(samples.first().map_or(end, |first| first.time.get()));
    let (span, distance) = SPANS.into_iter().find(|(span, _)| span * MINUTE_MS >= age).unwrap_or((60, 15));
    let start = end.saturating_sub(span * MINUTE_MS);
    let distance = distance * MINUTE_MS;
    let labels = (start / distance + 1..=end / distance).map(|number| number * distance).collect();
    let window = Window { times: start..end, labels };
    html! {
        header { h2 { "Last " (span) " minutes" } p { "Rates are the sum over all nodes that answer. Latencies are those of the slowest node. Times are in UTC." } }
        div.plots { @for plot in &PLOTS { (plot.figure(samples, &window)) } }
    }
}

impl Plot {
    fn figure(&self, samples: &[Sample], window: &Window) -> Html {
        let lines = self.lines.map(|(_, value)| {
            let shown = samples.iter().filter(|sample| sample.time.get() >= window.times.start);
            runs(&shown.map(|sample| (sample.time.get(), value(sample))).collect::<Vec<_>>(), SAMPLE_MS)
        });
        let highest = |line: &[Run]| line.iter().flatten().map(|(_, value)| *value).max();
        let newest = |line: &[Run]| {
            let (time, value) = *line.last()?.last()?;
            let is_last = samples.last().is_some_and(|last| last.time.get() == time);
            (is_last && window.times.end.saturating_sub(time) <= PRESENT_MS).then_some(value)
        };
        let top = lines.iter().filter_map(|line| highest(line)).max().map(|value| round_up(value, self.step));
        let picture = top.map(|top| svg(330, 140, &|area| self.draw(area, &lines, window, top)));
        let in_unit = |value: Option<u64>| value.map_or_else(|| "none".to_owned(), self.unit);

        html! {
            figure.card.plot {
                figcaption { (self.title) }
                @if let Some(picture) = picture {
                    div role="img" aria-label={ "Plot: " (self.title) ". The legend has its values." } { (picture) }
                } @else {
                    p.blank { "No samples in this period" }
                }
                ul.legend {
                    @for ((name, _), line) in self.lines.iter().zip(&lines) {
                        li { (name) " " b { (in_unit(newest(line))) } span.faint { " max " (in_unit(highest(line))) } }
                    }
                }
            }
        }
    }

    fn draw(
        &self,
        area: &DrawingArea<SVGBackend<'_>, Shift>,
        lines: &[Vec<Run>],
        window: &Window,
        top: u64,
    ) -> DrawResult {
        let times = window.times.clone().with_key_points(window.labels.clone());
        let mut chart = ChartBuilder::on(area)
            .margin_top(8)
            .margin_right(16)
            .x_label_area_size(20)
            .y_label_area_size(60)
            .build_cartesian_2d(times, (0..top).with_key_points(vec![0, top / 2, top]))?;

        chart
            .configure_mesh()
            .disable_x_mesh()
            .bold_line_style(GRID)
            .axis_style(TRANSPARENT)
            .set_all_tick_mark_size(3)
            .x_label_formatter(&|time| text::formatted(TimestampMs(*time), "%H:%M"))
            .y_label_formatter(&|value| if *value == 0 { "0".to_owned() } else { (self.unit)(*value) })
            .draw()?;

        for (line, colour) in lines.iter().zip(LINES) {
            for run in line {
                let series = LineSeries::new(run.iter().copied(), colour.filled());
                chart.draw_series(series.point_size(if run.len() == 1 { 2 } else { 0 }))?;
            }
        }
        Ok(())
    }
}

/// A small line of earlier lags, from 0 to the highest, and a word for its direction.
pub(super) fn trend(values: &[Option<u64>]) -> Html {
    let known: Vec<u64> = values.iter().flatten().copied().collect();
    // The lag of a consumer that keeps up goes up and down. It grows only if all recent values are above
    // all earlier ones.
    let (earlier, recent) = known.split_at(known.len() - (known.len() / 2).min(3));
    let earlier = earlier.get(earlier.len().saturating_sub(6)..).unwrap_or_default();
    let direction = match (earlier.iter().min(), earlier.iter().max(), recent.last()) {
        (_, _, None) => return html! { span.faint { "not known yet" } },
        (_, Some(high), _) if recent.iter().all(|value| value > high) => "growing",
        (Some(low), _, _) if recent.iter().all(|value| value < low) => "shrinking",
        _ => "steady",
    };

    let points: Vec<_> = (0..).zip(values.iter().copied()).collect();
    let width = i64::try_from(values.len()).unwrap_or(1);
    let top = known.iter().copied().fold(1, u64::max);
    let [colour, _] = LINES;
    let picture = svg(96, 20, &|area| {
        let mut chart = ChartBuilder::on(area).margin(2).build_cartesian_2d(0..width - 1, 0..top)?;
        for run in runs(&points, 1) {
            chart.draw_series(LineSeries::new(run, colour))?;
        }
        Ok(())
    });
    html! { span.trend { span aria-hidden="true" { (picture) } (direction) } }
}

fn svg(width: u32, height: u32, draw: &dyn Fn(&DrawingArea<SVGBackend<'_>, Shift>) -> DrawResult) -> Html {
    let mut svg = String::new();
    let drawn = draw(&SVGBackend::with_string(&mut svg, (width, height)).into_drawing_area());
    // The picture has only numbers and our own labels, and plotters escapes those.
    drawn.map_or_else(|error| html! { "The plot failed: " (error) }, |()| Html::from_already_escaped(svg))
}

/// Splits points where a value is unknown or missing. Without gaps, they are `interval` apart.
fn runs(points: &[(i64, Option<u64>)], interval: i64) -> Vec<Run> {
    let known: Run = points.iter().filter_map(|(time, value)| Some((*time, (*value)?))).collect();
    known.chunk_by(|one, next| next.0.saturating_sub(one.0) <= interval * 3 / 2).map(<[_]>::to_vec).collect()
}

/// The top of an axis for `value`: a round number in its unit, whose half is round too.
fn round_up(value: u64, step: u64) -> u64 {
    let units = (0..6).map(|power| step.pow(power));
    let tops =
        units.flat_map(|unit| [1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600].map(|count| count * unit));
    tops.into_iter().find(|top| *top >= value.max(2)).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_stops_at_missing_samples_and_unknown_values() {
        let points = [(0, Some(1)), (10, Some(2)), (40, Some(3)), (50, None), (60, Some(4)), (70, Some(5))];
        assert_eq!(runs(&points, 10), [vec![(0, 1), (10, 2)], vec![(40, 3)], vec![(60, 4), (70, 5)]]);
    }

    #[test]
    fn an_old_sample_is_not_shown_as_the_present() {
        let sample = Sample { time: TimestampMs(600_000), records_in_per_second: 1500, ..Sample::default() };
        let at = |now| history(&[sample], TimestampMs(now)).into_string();
        assert!(at(610_000).contains("in <b>1.5k</b>") && at(610_000).contains("</svg>"));
        assert!(at(800_000).contains("in <b>none</b><span class=\"faint\"> max 1.5k"));
        assert!(!history(&[], TimestampMs(0)).into_string().contains("<svg"));
    }

    #[test]
    fn a_lag_that_goes_up_and_down_is_steady() {
        let word = |values: [u64; 6], word| trend(&values.map(Some)).into_string().contains(word);
        assert!(word([0, 9, 2, 7, 0, 12], "steady") && word([0, 0, 0, 0, 0, 0], "steady"));
        assert!(word([1, 2, 3, 4, 5, 6], "growing") && word([9, 8, 7, 3, 0, 0], "shrinking"));
        assert!(trend(&[None, Some(5)]).into_string().contains("not known yet"));
    }
}
