//! Draws the medians as bars, for a terminal and as SVG.
//!
//! Bars start at zero. Each load has its own scale, because the scores of loads differ by orders of magnitude.
//! In the picture, the first cluster has its own colour, and a line spans the slowest and the fastest round.

use plotters::prelude::{Color as _, IntoFont as _, PathElement, Rectangle};
use tidelog_wire::lengths::narrow;

use super::arguments::Load;
use super::report::Summary;
use crate::commands::bench::picture::{self, Area, DrawResult, INK, PRIMARY, SECONDARY};

/// Characters of the longest bar.
const COLUMNS: u64 = 40;
/// Pixels of the longest bar.
const BAR_WIDTH: u32 = 820;
const MARGIN: i32 = 20;
const TITLE_HEIGHT: i32 = 40;
const LOAD_HEIGHT: i32 = 44;
const CLUSTER_HEIGHT: i32 = 44;

pub(super) fn text(title: &str, loads: &[(Load, Vec<Summary>)]) -> String {
    let mut lines = vec![title.to_owned()];
    for (load, summaries) in loads {
        lines.push(heading(load));
        let width = summaries.iter().map(|summary| summary.cluster.len()).max().unwrap_or(0);
        for summary in summaries {
            let bar = "█".repeat(narrow(scaled(summary.median().unwrap_or(0), summaries, COLUMNS)));
            let cluster = &summary.cluster;
            let columns = narrow(COLUMNS);
            lines.push(format!("  {cluster:width$}  {bar:columns$}  {}", summary.caption()));
        }
    }
    lines.join("\n")
}

/// The picture, as a whole document.
pub(super) fn svg(title: &str, loads: &[(Load, Vec<Summary>)]) -> DrawResult<String> {
    let mut height = TITLE_HEIGHT + MARGIN;
    for (_, summaries) in loads {
        height += LOAD_HEIGHT + CLUSTER_HEIGHT * i32::try_from(summaries.len()).unwrap_or(0);
    }

    let size = (BAR_WIDTH + 2 * MARGIN.unsigned_abs(), height.unsigned_abs());
    picture::document(size, |area| draw(area, title, loads))
}

fn draw(area: &Area<'_>, title: &str, loads: &[(Load, Vec<Summary>)]) -> DrawResult<()> {
    let large = ("sans-serif", 20.0_f64).into_font().color(&INK);
    let small = ("sans-serif", 17.0_f64).into_font().color(&INK);
    area.draw_text(title, &large, (MARGIN, 16))?;

    let mut top = TITLE_HEIGHT;
    for (load, summaries) in loads {
        area.draw_text(&heading(load), &large, (MARGIN, top + 18))?;
        top += LOAD_HEIGHT;
        let x =
            |score: u64| MARGIN + i32::try_from(scaled(score, summaries, u64::from(BAR_WIDTH))).unwrap_or(0);
        for (place, summary) in summaries.iter().enumerate() {
            area.draw_text(&format!("{}: {}", summary.cluster, summary.caption()), &small, (MARGIN, top))?;
            let scores = (summary.scores.first(), summary.median(), summary.scores.last());
            if let (Some(&min), Some(median), Some(&max)) = scores {
                let colour = if place == 0 { PRIMARY } else { SECONDARY };
                area.draw(&Rectangle::new([(MARGIN, top + 18), (x(median), top + 34)], colour.filled()))?;
                area.draw(&PathElement::new(
                    vec![(x(min), top + 26), (x(max), top + 26)],
                    INK.stroke_width(2),
                ))?;
            }
            top += CLUSTER_HEIGHT;
        }
    }
    Ok(())
}

fn heading(load: &Load) -> String {
    let meaning =
        if load.is_paced() { ": end-to-end latency at a fixed rate; shorter is better" } else { "" };
    format!("{}{meaning}", load.name)
}

/// The length of `score`, if the highest one of `summaries` has the length `full`.
fn scaled(score: u64, summaries: &[Summary], full: u64) -> u64 {
    let highest = summaries.iter().filter_map(|summary| summary.scores.last().copied()).max().unwrap_or(0);
    score.saturating_mul(full).div_ceil(highest.max(1))
}
