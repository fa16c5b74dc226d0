//! The input of the demo: lines of a text file, which may be compressed.

use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

use crate::commands::produce::input::Lines;
use crate::commands::produce::syntax::{Key, Syntax};
use crate::error::{CliError, Result};
use crate::files;

/// Path of the complete data set, next to a checkout of the project.
const WHOLE_YEAR: &str = "../shared/data/flights.csv.gz";
/// Path of the extract in every checkout.
const EXTRACT: &str = "examples/data/flights-extract.csv.gz";

/// A text file with a header line.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(super) path: PathBuf,
}

/// The size of a source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

impl Source {
    /// Returns the named file, otherwise the complete year of flights, otherwise the extract. It
    /// searches the current directory and the checkout that this program was built from.
    pub(crate) fn find(named: Option<PathBuf>) -> Result<Self> {
        if let Some(path) = named {
            return Ok(Self { path });
        }

        let built_from = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        let found = [WHOLE_YEAR, EXTRACT]
            .iter()
            .flat_map(|file| [PathBuf::from(file), built_from.join(file)])
            .find(|path| files::exists(path));
        found.map(|path| Self { path }).ok_or(CliError::NoStream)
    }

    /// The lines after the header line.
    pub(crate) fn lines(&self, key: Option<Key>) -> Result<Lines<Box<dyn Read + Send>>> {
        let file = files::open(&self.path)?;
        let packed = self.path.extension().is_some_and(|extension| extension == "gz");
        let plain: Box<dyn Read + Send> =
            if packed { Box::new(GzDecoder::new(file)) } else { Box::new(file) };
        Ok(Lines::new(plain, Syntax { key, has_header: true, ..Syntax::default() }))
    }

    /// Reads the whole file to count its records and bytes.
    pub(crate) fn extent(&self) -> Result<Extent> {
        let mut lines = self.lines(None)?;
        let mut extent = Extent::default();
        while let Some(line) = lines.read()? {
            extent.records += 1;
            extent.bytes += u64::try_from(line.value().len()).unwrap_or(u64::MAX);
        }
        Ok(extent)
    }
}
