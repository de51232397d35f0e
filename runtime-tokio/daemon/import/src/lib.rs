//! Parses the input file of `quorate import` into rows, each of which yields either values to write
//! or an error.
//!
//! The format is detected from the start of the file: JSON objects, or a table with a header. The
//! text is converted to UTF-8 ([`encoding`]) and is otherwise left unchanged.
//!
//! This is a separate package because files have millions of rows. It is compiled for run-time
//! speed, while the command-line interface around it is compiled for short build times.
#![forbid(unsafe_code)]

mod batch;
pub mod encoding;
mod error;
mod export;
mod fields;
mod item;
mod lines;
mod objects;
mod table;

use std::io::BufRead;

use quorate_control::protocol::Failure;

use lines::Lines;
use objects::Objects;
use table::Table;

pub use batch::{Batch, End};
pub use export::count_references;
pub use item::{Item, MAX_VALUE_BYTES, Wanted};

/// A row: the number of its first line, and either the items to write or an error message.
pub type Row = (u64, Result<Vec<Item>, String>);

/// A reader of a file's rows.
pub trait Rows {
    /// Returns the next row, or `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails if the rest of the file cannot be read. The error gives the cause and the line.
    fn next(&mut self) -> Result<Option<Row>, Failure>;

    /// Returns warnings about the rows read so far that were imported, but perhaps not as intended.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Detects the format from the start of `text`, and returns a reader for its rows.
///
/// # Errors
///
/// Fails if the text does not start like any supported format.
pub fn rows(text: Box<dyn BufRead + Send>, wanted: Wanted) -> Result<Box<dyn Rows>, Failure> {
    let mut lines = Lines::of(text);
    while let Some(line) = lines.next()? {
        let text = line.trim_ascii();
        if text.is_empty() {
            continue;
        }
        let is_json = text.starts_with(b"{") || text.starts_with(b"[");
        lines.put_back(vec![line]);
        return Ok(match is_json {
            true => Box::new(Objects::begin(lines, wanted)?),
            false => Box::new(Table::begin(lines, &wanted)?),
        });
    }
    Ok(Box::new(Objects::begin(lines, wanted)?))
}
