//! Finds the end and the key of a row of CSV, as in RFC 4180.
//!
//! `csv-core` accepts every input. With a missing quote it would join rows up to the next quote, or up to the end of the
//! input. So this module checks each quoted field, and only a line break ends a row.

use csv_core::{ReadFieldResult, Reader};

use super::Problem;

/// A row that is being parsed.
#[derive(Default)]
pub(super) struct Row {
    /// Bytes of the row that the parser has taken.
    parsed: usize,
    /// Where the current field starts in the row.
    field_start: usize,
    /// The current field without its quoting.
    field: Vec<u8>,
    /// Number of complete fields.
    columns: u32,
    pub(super) key: Option<Vec<u8>>,
}

impl Row {
    /// Continues with the new line at the end of `lines`, which has its newline. Returns the length of the row without
    /// its line break, or `None` if a quote is still open.
    pub(super) fn parse(
        &mut self,
        parser: &mut Reader,
        lines: &[u8],
        key_column: Option<u32>,
    ) -> Result<Option<usize>, Problem> {
        let mut piece = [0; 256];
        while let Some(rest) = lines.get(self.parsed..).filter(|rest| !rest.is_empty()) {
            let (result, taken, written) = parser.read_field(rest, &mut piece);
            self.parsed += taken;
            self.field.extend(piece.iter().take(written));

            let ReadFieldResult::Field { record_end } = result else { continue };
            // The parser has also taken the byte that ends the field.
            let end = self.parsed.saturating_sub(1);
            self.columns += 1;
            if !is_well_quoted(lines.get(self.field_start..end).unwrap_or_default(), &self.field) {
                return Err(Problem::TextAfterQuote { column: self.columns });
            }
            if key_column == Some(self.columns) {
                self.key = Some(self.field.clone());
            }

            self.field.clear();
            self.field_start = self.parsed;
            if record_end {
                let ends_line = matches!(lines.get(end..), Some(b"\n" | b"\r\n"));
                return if ends_line { Ok(Some(end)) } else { Err(Problem::CarriageReturn) };
            }
        }
        Ok(None)
    }
}

/// Whether a `raw` field that begins with a quote also ends with one, and doubles each quote of its `content`.
fn is_well_quoted(raw: &[u8], content: &[u8]) -> bool {
    let quotes = content.iter().filter(|byte| **byte == b'"').count();
    !raw.starts_with(b"\"") || (raw.ends_with(b"\"") && raw.len() == content.len() + quotes + 2)
}
