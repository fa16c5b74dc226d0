//! The file of `--svg`, and the colours of all pictures.
//!
//! - A picture has its own background, so it is readable on any page. A style sheet in it changes the
//!   colours for a viewer that prefers dark ones.
//! - Its first line names the benchmark. A later run of that benchmark may replace the file.

use std::io;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::{DrawingArea, DrawingAreaErrorKind, IntoDrawingArea as _, RGBColor, SVGBackend};

use crate::error::Result;
use crate::files;

const PAPER: RGBColor = RGBColor(0xff, 0xff, 0xff);
pub(super) const INK: RGBColor = RGBColor(0x1f, 0x23, 0x28);
pub(super) const GRID: RGBColor = RGBColor(0xdd, 0xe1, 0xe6);
pub(super) const PRIMARY: RGBColor = RGBColor(0x00, 0x62, 0xb8);
pub(super) const SECONDARY: RGBColor = RGBColor(0xc4, 0x55, 0x00);
/// Each colour, and its replacement in the dark.
const DARK: [(RGBColor, &str); 5] =
    [(PAPER, "#14181d"), (INK, "#e4e8ec"), (GRID, "#363d45"), (PRIMARY, "#5cb0ff"), (SECONDARY, "#ffa24d")];

pub(super) type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
pub(super) type DrawResult<T> = Result<T, DrawingAreaErrorKind<io::Error>>;

/// A whole document with the content that `draw` adds.
pub(super) fn document(
    size: (u32, u32),
    draw: impl FnOnce(&Area<'_>) -> DrawResult<()>,
) -> DrawResult<String> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        area.fill(&PAPER)?;
        draw(&area)?;
        area.present()?;
    }

    let rules = DARK.map(|(RGBColor(red, green, blue), dark)| {
        let light = format!("#{red:02X}{green:02X}{blue:02X}");
        format!("[fill='{light}']{{fill:{dark}}}[stroke='{light}']{{stroke:{dark}}}")
    });
    let end = format!("<style>@media (prefers-color-scheme: dark){{{}}}</style>\n</svg>", rules.concat());
    Ok(svg.replace("</svg>", &end))
}

/// Fails if the folder is missing, or if `bench` did not write the file. A wrong path must not cost a whole run.
pub(super) fn check(path: &Path, bench: &str) -> Result<()> {
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        files::absolute(folder)?;
    }
    if path.is_file() {
        files::check_own(path, |text| text.is_empty() || text.starts_with(&first_line(bench)))?;
    }
    Ok(())
}

/// Writes a picture of `bench`.
pub(super) fn write(path: &Path, bench: &str, svg: DrawResult<String>) -> Result<()> {
    let svg = svg.map_err(|error| io::Error::other(error.to_string()));
    files::write(path, &format!("{}{}", first_line(bench), svg.map_err(files::failed(path, "draw it"))?))
}

fn first_line(bench: &str) -> String {
    format!("<!-- Written by `tidelog bench {bench}`. -->\n")
}
