//! Aligns the rows of a list, so that a long name widens its column instead of shifting one row.

use std::io::{self, Write};
use std::mem::take;

use tabwriter::TabWriter;

use super::text::plain;

/// A cell's text, and the minimum width of its column. Nothing is added between cells, so a gap is
/// a part of the text that follows it.
pub type Cell<'a> = (&'a str, usize);

/// Rows that wait until the widths of their columns are known.
#[derive(Debug, Default)]
pub(crate) struct Table {
    min_widths: Vec<usize>,
    /// A line for each row, with a tab after each cell.
    cells: String,
    /// What follows each row's cells. `TabWriter` would take its tabs and lines for more cells.
    rests: Vec<String>,
}

impl Table {
    pub(crate) fn row_count(&self) -> usize {
        self.rests.len()
    }

    /// Returns whether these cells have the columns of the latest row.
    pub(crate) fn has_columns_of(&self, cells: &[Cell<'_>]) -> bool {
        self.min_widths.iter().eq(cells.iter().map(|(_, width)| width))
    }

    /// Adds a row. `rest` is not aligned. After a line break, it may have whole lines of details.
    pub(crate) fn push(&mut self, cells: &[Cell<'_>], rest: &str) {
        self.min_widths = cells.iter().map(|(_, width)| *width).collect();
        // Escaping keeps a tab or a line break in a name from ending its cell.
        self.cells.extend(cells.iter().map(|(text, _)| format!("{}\t", plain(text))));
        self.cells.push('\n');
        self.rests.push(rest.to_owned());
    }

    /// Writes the rows and forgets them, even on failure, so that none is written twice.
    pub(crate) fn write_to(&mut self, out: &mut impl Write) -> io::Result<()> {
        if self.rests.is_empty() {
            return Ok(());
        }
        let Table { min_widths, cells, rests } = take(self);

        // `TabWriter` has one minimum for all columns, so a blank first row sets one for each.
        let blank: String = min_widths.iter().map(|width| " ".repeat(*width) + "\t").collect();
        let mut aligned = Vec::new();
        let mut writer = TabWriter::new(&mut aligned).minwidth(0).padding(0);
        write!(writer, "{blank}\n{cells}")?;
        writer.flush()?;

        for (start, rest) in String::from_utf8_lossy(&aligned).lines().skip(1).zip(&rests) {
            let (end, details) = rest.split_once('\n').unwrap_or((rest.as_str(), ""));
            let line = format!("{start}{end}");
            write!(out, "{}\n{details}", line.trim_end_matches(' '))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aligned(rows: &[(&str, &str)]) -> String {
        let (mut table, mut out) = (Table::default(), Vec::new());
        for &(name, rest) in rows {
            table.push(&[(name, 8)], rest);
        }
        table.write_to(&mut out).unwrap();
        assert_eq!(table.row_count(), 0);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn names_that_fit_get_the_minimum_width() {
        let rows = [("shop", " up"), ("日本語", " up"), ("eight-ch", " up"), ("bare", " ")];
        assert_eq!(aligned(&rows), "shop     up\n日本語   up\neight-ch up\nbare\n");
    }

    #[test]
    fn a_long_name_widens_every_row() {
        let rows = [("shop", " up\n  a\tdetail\n"), ("a-longer-name", " up"), ("日本語", " up")];
        let expected = "shop          up\n  a\tdetail\na-longer-name up\n日本語        up\n";
        assert_eq!(aligned(&rows), expected);
    }

    #[test]
    fn a_name_cannot_end_its_cell() {
        assert_eq!(aligned(&[("a\tb\nc", " up")]), "a\\tb\\nc  up\n");
    }
}
