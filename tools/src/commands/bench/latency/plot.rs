//! Draws the percentiles of a run as SVG.
//!
//! - Both axes are logarithmic. Percentile `p` is at `1 / (1 - p)`, so each further nine takes the same
//!   width.
//! - A line has only percentiles that the report could print. The legend has the maximum.
//! - A picture travels without its report, so it says if the rate was not held.

use std::iter::successors;
use std::time::Duration;

use plotters::prelude::*;

use super::schedule::{ABOVE_MIN, Run, Stage};
use crate::commands::bench::picture::{self, Area, DrawResult, GRID, INK, PRIMARY, SECONDARY};
use crate::measure::figures::{float, milliseconds, rounded};
use crate::output::json_name;

const SIZE: (u32, u32) = (860, 520);

/// A place on the axis of percentiles, and a latency in microseconds.
type Point = (f64, f64);

/// The picture of `run`, as a whole document.
pub(super) fn svg(title: &str, run: &Run) -> DrawResult<String> {
    picture::document(SIZE, |area| draw(area, title, run))
}

fn draw(area: &Area<'_>, title: &str, run: &Run) -> DrawResult<()> {
    let text = ("sans-serif", 17.0_f64).into_font().color(&INK);
    area.draw_text(title, &("sans-serif", 20.0_f64).into_font().color(&INK), (20, 16))?;
    if let Some(limit) = run.limit() {
        area.draw_text(&format!("The {} did not hold this rate.", json_name(limit)), &text, (560, 48))?;
    }

    // The wider line is below, so that both show where they are equal.
    let stages = [
        ("end to end", &run.received, PRIMARY.stroke_width(4), 48_i32),
        ("acknowledged", &run.acknowledged, SECONDARY.stroke_width(2), 70_i32),
    ];
    let records = run.schedule.measured();
    let mut lines = Vec::new();

    for (name, stage, style, top) in stages {
        area.draw(&PathElement::new(vec![(20, top + 6), (44, top + 6)], style))?;
        area.draw_text(&format!("{name}: {}", extreme(stage)), &text, (52, top))?;
        lines.push((points(stage, records), style));
    }

    let (nines, right) = percentile_ticks(records);
    let latencies: Vec<f64> = lines.iter().flat_map(|(line, _)| line).map(|(_, us)| *us).collect();
    let ticks = latency_ticks(&latencies);
    let bottom = ticks.first().copied().unwrap_or(1.0);
    let top = ticks.last().copied().unwrap_or(2.0);
    let mut chart = ChartBuilder::on(area)
        .margin(12)
        .margin_top(104)
        .margin_right(44)
        .x_label_area_size(50)
        .y_label_area_size(80)
        .build_cartesian_2d(
            (1.0_f64..right).log_scale().with_key_points(nines),
            (bottom..top).log_scale().with_key_points(ticks),
        )?;

    chart
        .configure_mesh()
        .bold_line_style(GRID)
        .axis_style(INK)
        .label_style(text)
        .x_desc("percentile (%)")
        .y_desc("latency from the due time (ms)")
        .x_label_formatter(&|one_in: &f64| rounded(100.0 - 100.0 / *one_in, 10).to_string())
        .y_label_formatter(&|us: &f64| (*us / 1000.0).to_string())
        .draw()?;
    for (line, style) in lines {
        chart.draw_series(LineSeries::new(line, style))?;
    }
    Ok(())
}

/// The worst that happened to a record, in words.
fn extreme(stage: &Stage) -> String {
    match (stage.missing(), stage.below(0)) {
        (0, Some(max)) => format!("max {} ms", milliseconds(max)),
        (missing, _) => format!("{missing} records are missing"),
    }
}

/// The line of a stage, from the fastest of its `records` to the highest percentile that they support.
pub(super) fn points(stage: &Stage, records: u64) -> Vec<Point> {
    let closer = |above: &u64| (*above > ABOVE_MIN).then(|| (*above * 31 / 32).max(ABOVE_MIN));
    let first = records.checked_sub(1).filter(|above| *above >= ABOVE_MIN);
    // A logarithmic axis has no zero.
    let us = |time: Duration| (time.as_secs_f64() * 1e6).max(1.0);
    let point = |above: u64| stage.below(above).map(|time| (float(records) / float(above), us(time)));
    successors(first, closer).map_while(point).collect()
}

/// The places of p0, p50, p90, p99 and so on, and the last of them. No line goes beyond it.
fn percentile_ticks(records: u64) -> (Vec<f64>, f64) {
    let mut ticks = vec![1.0, 2.0, 10.0];
    let mut last = 10_u64;
    while last * ABOVE_MIN < records {
        last *= 10;
        ticks.push(float(last));
    }
    (ticks, float(last))
}

/// At least two round numbers of microseconds that enclose `latencies`.
fn latency_ticks(latencies: &[f64]) -> Vec<f64> {
    let low = latencies.iter().copied().reduce(f64::min).unwrap_or(1000.0);
    let high = latencies.iter().copied().fold(low, f64::max);
    let round = (0..12_u32).flat_map(|power| [1_u64, 2, 5].map(|digit| float(digit * 10_u64.pow(power))));
    let round: Vec<f64> = round.collect();
    let first = round.partition_point(|tick| *tick <= low).saturating_sub(1);
    let last = round.partition_point(|tick| *tick <= high);
    round.into_iter().take(last + 1).skip(first).collect()
}
