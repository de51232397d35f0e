//! The rows of a file, for `quorate import`: what each says is to be written, or what is wrong with it.
//!
//! What a file holds shows in how it begins: JSON objects, or a table with a header. Its text is made UTF-8 on the
//! way ([`encoding`]), and otherwise stays as it is written.
//!
//! This is a package of its own because files have millions of rows: the command line around it is compiled to be there
//! soon, and this to be quick.
#![forbid(unsafe_code)]

mod batch;
pub mod encoding;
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
pub use item::{Item, Wanted};

/// A row: the number of its first line, and what it says is to be written, or what is wrong with it.
pub type Row = (u64, Result<Vec<Item>, String>);

/// The rows of a file.
pub trait Rows {
    /// The next one. An error where nothing after it can be read.
    ///
    /// # Errors
    ///
    /// What is wrong, and in which line.
    fn next(&mut self) -> Result<Option<Row>, Failure>;

    /// Warnings about the rows read so far: those that were imported, but perhaps not as intended.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Looks at how a text begins, and reads its rows.
///
/// # Errors
///
/// Where it begins like nothing that has rows.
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
