//! Reads records from an input. This is the only parser of `produce`, `import` and `demo`. A separate thread reads,
//! because reading may block forever.
//!
//! The thread passes on a chunk of lines when the chunk is full or large, or when no more input is
//! available. So `tail -f … | tidelog produce …` sends each line at once. At most
//! [`CHUNKS_WAITING`] chunks wait; then the thread pauses.
//!
//! Ctrl-C also ends the program that writes the input, perhaps within a line. Such a part of a line must not
//! become a record, and a part of the input must not pass for the whole. So the last chunk and the end of the
//! input are held back for [`SIGNAL_DELAY`], and the receiver sees its own signal first.

mod csv;
mod json;

use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use tidelog_client::NewRecord;
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::records::BuildError;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::Chunks;
use super::syntax::{Format, Key, Syntax};
use crate::error::{CliError, Result};
use crate::signals::SIGNAL_DELAY;

/// Limit of chunks that wait for the sender.
const CHUNKS_WAITING: usize = 4;
/// Size at which a chunk is passed on. It is well below the smallest usual batch limit.
const CHUNK_BYTES: u64 = 256 << 10;
/// Size limit of a line or a row: the largest batch that any node accepts.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Size limit of a line of JSON. An escaped byte takes six, and the line may also have the decoded record.
const JSON_BYTES_MAX: usize = 8 * LINE_BYTES_MAX;
/// Size of the read buffer.
const READ_BYTES: usize = 1 << 20;
/// Spreadsheets begin their CSV with it.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A record of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// Number of the line on which it begins, from 1.
    pub(crate) number: u64,
    pub(crate) record: NewRecord,
}

impl Line {
    /// Empty if the record has no value.
    pub(crate) fn value(&self) -> &[u8] {
        self.record.value.as_deref().unwrap_or_default()
    }
}

/// Why reading stopped early. All records before this line were passed on.
#[derive(Debug, thiserror::Error)]
#[error("line {line} {problem}")]
pub struct InputError {
    pub(super) line: u64,
    pub(super) problem: Problem,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("cannot be read: {0}")]
    Read(#[from] io::Error),
    #[error("begins a record of more than {bytes_max} bytes")]
    TooLong { bytes_max: usize },
    #[error("has no column {column}")]
    NoColumn { column: u32 },
    #[error("has no `{}` after a key", separator.escape_ascii())]
    NoSeparator { separator: u8 },
    #[error("begins a row with a quote that is never closed")]
    OpenQuote,
    #[error(
        "begins a row with text after the closing quote of column {column}, so a quote is missing or not doubled"
    )]
    TextAfterQuote { column: u32 },
    #[error("begins a row with a carriage return that is neither in quotes nor before a newline")]
    CarriageReturn,
    #[error("is no record of `consume --json`: {reason}")]
    NotJson { reason: String },
    #[error(
        "is for partition {partition}, but the channel has only {partitions} partitions (add some with `tidelog channel \
         configure --partitions`, or give --repartition)"
    )]
    NoPartition { partition: u32, partitions: u32 },
    #[error("is refused: {0}")]
    NoRecord(BuildError),
}

pub(crate) struct Lines<R> {
    input: BufReader<R>,
    syntax: Syntax,
    csv: Box<csv_core::Reader>,
    /// Number of the last line that was read.
    line: u64,
    /// Number of the line on which the current record begins.
    first_line: u64,
    bytes_read: u64,
    /// The end of the input has ended the last record.
    has_ended: bool,
}

impl<R: Read> Lines<R> {
    pub(crate) fn new(input: R, syntax: Syntax) -> Self {
        let csv = Box::new(csv_core::ReaderBuilder::new().delimiter(syntax.delimiter).build());
        let input = BufReader::with_capacity(READ_BYTES, input);
        Self { input, syntax, csv, line: 0, first_line: 0, bytes_read: 0, has_ended: false }
    }

    /// Returns the next record, or `None` at the end. The last line needs no newline.
    pub(crate) fn read(&mut self) -> Result<Option<Line>, InputError> {
        match self.record() {
            Ok(record) => Ok(record.map(|record| Line { number: self.first_line, record })),
            Err(problem) => Err(InputError { line: self.first_line, problem }),
        }
    }

    fn record(&mut self) -> Result<Option<NewRecord>, Problem> {
        if self.line == 0 && self.syntax.has_header {
            self.parse(None)?;
        }

        let column = if let Some(Key::Column(column)) = self.syntax.key { Some(column) } else { None };
        let Some(mut record) = self.parse(column)? else { return Ok(None) };
        match self.syntax.key {
            Some(Key::Column(column)) if record.key.is_none() => return Err(Problem::NoColumn { column }),
            Some(Key::Column(_)) | None => {}
            Some(Key::Fixed(ref key)) => record.key = Some(key.clone()),
            Some(Key::Before(separator)) => {
                let line = record.value.unwrap_or_default();
                let at = line.iter().position(|byte| *byte == separator);
                let at = at.ok_or(Problem::NoSeparator { separator })?;
                record = NewRecord::keyed(line.slice(..at), line.slice(at + 1..));
            }
        }
        Ok(Some(record))
    }

    fn parse(&mut self, key_column: Option<u32>) -> Result<Option<NewRecord>, Problem> {
        self.first_line = self.line + 1;
        match self.syntax.format {
            Format::Lines => Ok(self.next_line(LINE_BYTES_MAX)?.map(|line| {
                let mut columns = line.split(|byte| *byte == self.syntax.delimiter);
                let key = key_column.and_then(|column| columns.nth(narrow(column.into()).saturating_sub(1)));
                NewRecord { key: key.map(|key| line.slice_ref(key)), ..NewRecord::value(line.clone()) }
            })),
            Format::Csv => self.next_row(key_column),
            Format::Json => self.next_line(JSON_BYTES_MAX)?.map(|line| json::parse(&line)).transpose(),
            Format::Whole if self.line > 0 => Ok(None),
            Format::Whole => {
                self.line = 1;
                self.has_ended = true;
                let mut bytes = Vec::new();
                if (&mut self.input).take(wide(LINE_BYTES_MAX) + 1).read_to_end(&mut bytes)? > LINE_BYTES_MAX
                {
                    return Err(Problem::TooLong { bytes_max: LINE_BYTES_MAX });
                }
                Ok(Some(NewRecord::value(bytes)))
            }
        }
    }

    /// The next line without its newline.
    fn next_line(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Problem> {
        let mut bytes = Vec::new();
        self.append_line(&mut bytes, bytes_max)?;
        Ok(bytes.pop().map(|_| bytes.into()))
    }

    /// The next row of CSV. Empty lines are no rows.
    fn next_row(&mut self, key_column: Option<u32>) -> Result<Option<NewRecord>, Problem> {
        let mut bytes = Vec::new();
        let mut row = csv::Row::default();
        while self.append_line(&mut bytes, LINE_BYTES_MAX)? {
            if self.line == 1 && bytes.starts_with(BYTE_ORDER_MARK) {
                bytes.drain(..BYTE_ORDER_MARK.len());
            }
            if matches!(bytes.as_slice(), b"\n" | b"\r\n") {
                bytes.clear();
                self.first_line += 1;
            } else if bytes.starts_with(b"\r") {
                return Err(Problem::CarriageReturn);
            } else if let Some(length) = row.parse(&mut self.csv, &bytes, key_column)? {
                bytes.truncate(length);
                return Ok(Some(NewRecord { key: row.key.map(Bytes::from), ..NewRecord::value(bytes) }));
            }
        }
        if bytes.is_empty() { Ok(None) } else { Err(Problem::OpenQuote) }
    }

    /// Appends the next line, always with a newline. Returns `false` at the end of the input.
    fn append_line(&mut self, bytes: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Problem> {
        let space = wide(bytes_max.saturating_sub(bytes.len())) + 1;
        let read = (&mut self.input).take(space).read_until(b'\n', bytes)?;
        self.line += 1;
        self.bytes_read += wide(read);
        if read > 0 && bytes.last() != Some(&b'\n') {
            bytes.push(b'\n');
            self.has_ended = true;
        }
        if bytes.len() > bytes_max + 1 { Err(Problem::TooLong { bytes_max }) } else { Ok(read > 0) }
    }

    /// Whether the next line may have to wait for input.
    fn may_wait(&self) -> bool {
        !self.input.buffer().contains(&b'\n')
    }
}

/// Reads `lines` on a separate thread and returns chunks of at most `records_max` lines.
///
/// The channel ends with the input, or after an error. If the receiver is dropped, the thread ends
/// at its next chunk. Must be called inside a tokio runtime.
pub(crate) fn read_ahead<R: Read + Send + 'static>(mut lines: Lines<R>, records_max: u32) -> Result<Chunks> {
    let runtime = Handle::current();
    let (chunks, receiver) = mpsc::channel(CHUNKS_WAITING);
    let thread = std::thread::Builder::new().name("input".to_owned()).spawn(move || {
        loop {
            let (chunk, ended) = read_chunk(&mut lines, narrow(u64::from(records_max)));
            if let Some(ended) = ended {
                runtime.spawn(pass_end(chunks, chunk, ended));
                return;
            }
            if chunks.blocking_send(Ok(chunk)).is_err() {
                return;
            }
        }
    });
    thread.map(|_| receiver).map_err(|source| CliError::Runtime { source })
}

/// Passes on the last chunk, and how the input has ended.
///
/// It waits with a timer of the runtime, which also delivers the signals. So a busy machine delays both alike.
async fn pass_end(
    chunks: mpsc::Sender<Result<Vec<Line>, InputError>>,
    last: Vec<Line>,
    ended: Result<(), InputError>,
) {
    sleep(SIGNAL_DELAY).await;

    // Without a receiver nothing needs them.
    if !last.is_empty() {
        drop(chunks.send(Ok(last)).await);
    }
    if let Err(error) = ended {
        drop(chunks.send(Err(error)).await);
    }
}

/// Reads one chunk. Also returns how the input ended, if it did.
fn read_chunk<R: Read>(
    lines: &mut Lines<R>,
    records_max: usize,
) -> (Vec<Line>, Option<Result<(), InputError>>) {
    let mut chunk = Vec::new();
    let full_at = lines.bytes_read + CHUNK_BYTES;
    while chunk.len() < records_max && lines.bytes_read < full_at {
        match lines.read() {
            Ok(Some(line)) => chunk.push(line),
            Ok(None) => return (chunk, Some(Ok(()))),
            Err(error) => return (chunk, Some(Err(error))),
        }
        if lines.has_ended {
            return (chunk, Some(Ok(())));
        }
        if lines.may_wait() {
            break;
        }
    }
    (chunk, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(input: &'static [u8]) -> Vec<Vec<u8>> {
        let mut lines = Lines::new(input, Syntax::default());
        std::iter::from_fn(|| lines.read().unwrap()).map(|line| line.value().to_vec()).collect()
    }

    #[test]
    fn a_record_is_a_line_without_its_newline_whatever_its_bytes() {
        assert_eq!(values(b"a\n\nb\n"), [&b"a"[..], b"", b"b"]);
        assert_eq!(values(b"a\nlast"), [&b"a"[..], b"last"], "the last line needs no newline");
        assert_eq!(
            values(b"\xff\x00\r\n"),
            [&b"\xff\x00\r"[..]],
            "the input need not be text, and only a newline ends a line"
        );
        assert!(values(b"").is_empty());
    }

    fn syntax(format: Format, key: Key) -> Syntax {
        Syntax { format, key: Some(key), ..Syntax::default() }
    }

    /// The records of an input, and the text of the error that ends it.
    fn parsed(input: impl Read, syntax: Syntax) -> (Vec<NewRecord>, String) {
        let mut lines = Lines::new(input, syntax);
        let mut records = Vec::new();
        loop {
            match lines.read() {
                Ok(Some(line)) => records.push(line.record),
                Ok(None) => return (records, String::new()),
                Err(error) => return (records, error.to_string()),
            }
        }
    }

    #[test]
    fn the_key_is_a_column_and_a_line_without_it_is_an_error() {
        let syntax = Syntax { delimiter: b';', ..syntax(Format::Lines, Key::Column(2)) };
        let (records, error) = parsed(&b"a;b;c\nx;\nnone\n"[..], syntax);
        assert_eq!(records, [NewRecord::keyed("b", "a;b;c"), NewRecord::keyed("", "x;")]);
        assert_eq!(error, "line 3 has no column 2");
    }

    #[test]
    fn only_the_first_separator_splits_a_line() {
        let (records, error) = parsed(&b"k:{\"a\":1}\n:\nnone"[..], syntax(Format::Lines, Key::Before(b':')));
        assert_eq!(records, [NewRecord::keyed("k", "{\"a\":1}"), NewRecord::keyed("", "")]);
        assert_eq!(error, "line 3 has no `:` after a key");
    }

    proptest::proptest! {
        #[test]
        fn a_row_of_csv_stays_as_it_is_and_its_key_loses_the_quoting(
            keys in proptest::collection::vec("[a,\"\r\n]{0,4}|a{250,260}", 1..5),
            mark in "\u{feff}?",
            line_break in "(\r?\n){1,2}",
            last in "(\r?\n)?",
        ) {
            let row = |key: &String| format!("\"{0}\",,5\" disk,\"{0}\"", key.replace('"', "\"\""));
            let rows: Vec<String> = keys.iter().map(row).collect();
            let input = format!("{mark}{}{last}", rows.join(&line_break));
            let records = keys.into_iter().zip(rows).map(|(key, row)| NewRecord::keyed(key, row)).collect();
            assert_eq!(parsed(input.as_bytes(), syntax(Format::Csv, Key::Column(4))), (records, String::new()));
        }
    }

    #[test]
    fn a_broken_row_of_csv_is_refused_with_its_first_line() {
        for (rest, reason) in [
            ("2,\"open\n3,b\n", "never closed"),
            ("2,\"open", "never closed"),
            ("2,\"open\n3,\"b\"\n", "closing quote of column 2"),
            ("\"2\"x,a\n", "closing quote of column 1"),
            ("2,a\r3,b\r", "carriage return"),
            ("2\n", "no column 2"),
        ] {
            let syntax = Syntax { has_header: true, ..syntax(Format::Csv, Key::Column(2)) };
            let (records, error) = parsed(format!("\"ti\ntle\"\n1,\n\n{rest}").as_bytes(), syntax);
            assert_eq!(records, [NewRecord::keyed("", "1,")]);
            assert!(error.starts_with("line 5 ") && error.contains(reason), "{rest}: {error}");
        }
    }

    #[test]
    fn json_that_is_no_whole_record_is_refused() {
        for (line, reason) in [
            (r#"{"key":"k","value":"cu"#, "EOF"),
            (r#"{"error":"E3104"}"#, "unknown field `error`"),
            (r#"{"key":"k"}"#, "missing field `value`"),
            (r#"{"value":{"id":1}}"#, "expected a string"),
            (r#"{"value":"a","value":"b"}"#, "duplicate"),
            (r#"{"value":null,"value_base64":"YQ=="}"#, "both"),
            (r#"{"value_base64":"!"}"#, "`value_base64`"),
            (r#"{"value":"a","timestamp":"7d"}"#, "timestamp"),
            (r#"{"value":"a","headers":[{"value":"b"}]}"#, "no `key`"),
            ("[]", "an object"),
        ] {
            let syntax = Syntax { format: Format::Json, ..Syntax::default() };
            let (records, error) = parsed(format!("{{\"value\":\"a\"}}\n{line}").as_bytes(), syntax);
            assert_eq!(records, [NewRecord::value("a")]);
            assert!(error.starts_with("line 2 ") && error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn a_copy_has_the_raw_bytes_of_a_decoded_record() {
        let line = r#"{"key":"k","value":"raw","key_error":"…","value_schema":"…","value_decoded":{"id":1}}"#;
        let (records, _) = parsed(line.as_bytes(), Syntax { format: Format::Json, ..Syntax::default() });
        assert_eq!(records, [NewRecord::keyed("k", "raw")]);
    }

    #[test]
    fn an_endless_record_is_refused() {
        for format in [Format::Lines, Format::Csv, Format::Whole] {
            let (_, error) = parsed(io::repeat(b'"'), Syntax { format, ..Syntax::default() });
            assert!(error.starts_with("line 1 begins a record of more than"), "{error}");
        }
    }

    #[tokio::test]
    async fn chunks_have_a_size_limit_and_contain_all_lines_before_an_error() {
        let key = syntax(Format::Lines, Key::Column(2));
        let lines = Lines::new(&b"1,a\n2,b\n3,c\nbad\n5,e\n"[..], key);
        let mut chunks = read_ahead(lines, 2).unwrap();
        assert_eq!(chunks.recv().await.unwrap().unwrap().len(), 2);
        assert_eq!(chunks.recv().await.unwrap().unwrap().len(), 1);
        assert!(matches!(chunks.recv().await, Some(Err(InputError { line: 4, .. }))));
        assert!(chunks.recv().await.is_none());
    }

    /// An input that returns one line and then blocks until it is dropped.
    struct SlowInput(std::sync::mpsc::Receiver<()>, bool);

    impl Read for SlowInput {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            if std::mem::replace(&mut self.1, true) {
                return self.0.recv().map_or(Ok(0), |()| Ok(0));
            }
            (&b"now\n"[..]).read(into)
        }
    }

    #[tokio::test]
    async fn a_line_is_passed_on_when_no_more_input_is_available() {
        let (end, ended) = std::sync::mpsc::sync_channel(0);
        let mut chunks = read_ahead(Lines::new(SlowInput(ended, false), Syntax::default()), 1_000).unwrap();
        assert_eq!(chunks.recv().await.unwrap().unwrap().len(), 1);
        drop(end);
        assert!(chunks.recv().await.is_none());
    }
}
