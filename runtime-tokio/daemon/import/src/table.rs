//! Reads tables: CSV, TSV, and the variants that spreadsheets save. The header names the columns.

use std::io;

use super::item::{Item, Wanted, in_pieces};
use super::lines::Lines;
use super::{Row, Rows, export};
use crate::encoding::NOT_UTF8;
use crate::error::RowError;
use quorate_control::protocol::{Blob, Code, Failure, MAX_LINE_BYTES, ValueDoc};

/// The supported cell separators.
const SEPARATORS: &[u8] = b",;\t|";
/// Number of lines searched for the header. Some programs put a title and export details above it.
const HEADER_WITHIN: usize = 20;
/// Maximum number of characters quoted from the first line when no header is found.
const MAX_SHOWN_CHARS: usize = 60;

/// The remaining rows of a table.
pub(crate) struct Table {
    records: Records,
    columns: Vec<String>,
    /// Whether a space follows each separator, as it does in the header.
    spaced: bool,
    key: usize,
    /// The column with the value. Without one, the value is the whole row as a JSON object.
    value: Option<usize>,
    /// The `type` column, if the table has the columns of an export and no option specifies how to
    /// read it.
    export_type: Option<usize>,
}

impl Table {
    /// Finds the header, which is the first line that has the key column with any supported
    /// separator.
    pub(crate) fn begin(mut lines: Lines, wanted: &Wanted) -> Result<Table, Failure> {
        let mut first = Vec::new();
        while first.len() < HEADER_WITHIN
            && let Some(line) = lines.next()?
        {
            first.push(line);
        }
        let above = lines.number() - first.len() as u64;
        let same: [fn(&str, &str) -> bool; 2] = [<str as PartialEq>::eq, str::eq_ignore_ascii_case];
        for same in same {
            for separator in SEPARATORS {
                let mut tried = Lines::of(Box::new(io::empty()));
                tried.put_ahead(first.clone());
                let mut records = Records::of(tried, *separator);
                while let Some(Record { number, cells, .. }) = records.next()? {
                    let columns: Vec<String> = cells
                        .iter()
                        .map(|cell| String::from_utf8_lossy(cell).trim().to_owned())
                        .collect();
                    if columns.iter().any(|column| same(column, wanted.key())) {
                        let read = records.lines.number() as usize;
                        lines.put_back(first.split_off(read));
                        let records = Records::of(lines, *separator);
                        let named = |name: &str| column(&columns, name, above + number);
                        let (key, value) =
                            (named(wanted.key())?, wanted.value.as_deref().map(named).transpose()?);
                        let spaced =
                            cells.len() > 1 && cells[1..].iter().all(|cell| cell.starts_with(b" "));
                        let is_export = wanted.is_default() && named("value").is_ok();
                        let export_type = named("type").ok().filter(|_| is_export);
                        return Ok(Table { records, columns, spaced, key, value, export_type });
                    }
                }
            }
        }
        Err(no_header(&first, wanted.key()))
    }

    /// Returns the items of a row's cells.
    fn items(&self, cells: &[Vec<u8>]) -> Result<Vec<Item>, RowError> {
        let text = |(at, cell): (usize, &Vec<u8>)| {
            let space: &[u8] = if self.spaced && at > 0 { b" " } else { b"" };
            let cell = cell.strip_prefix(space).unwrap_or(cell);
            String::from_utf8(cell.to_vec()).map_err(|_| RowError::NotUtf8)
        };
        let cells = cells.iter().enumerate().map(text).collect::<Result<Vec<String>, _>>()?;
        let cells: Vec<&str> = cells.iter().map(String::as_str).collect();
        let (has, of) = (cells.len(), self.columns.len());
        if has < of || cells[of..].iter().any(|cell| !cell.is_empty()) {
            return Err(RowError::Cells(has, of));
        }
        if self.export_type.is_some_and(|column| export::is_type(cells[column])) {
            return Err(RowError::ExportAsTable);
        }
        let key = cells[self.key];
        if key.trim() != key {
            return Err(RowError::KeySpace(key.to_owned()));
        }
        let value = match self.value {
            Some(value) => cells[value].to_owned(),
            None => self.object(&cells)?,
        };
        let [key, value] = [key, &value].map(|text| Blob(text.as_bytes().to_vec()));
        in_pieces((key, ValueDoc::Register(value)))
    }

    /// Formats the row as a JSON object, in column order.
    fn object(&self, cells: &[&str]) -> Result<String, RowError> {
        let mut fields = Vec::new();
        for (column, cell) in self.columns.iter().zip(cells) {
            match (column.is_empty(), cell.is_empty()) {
                (true, true) => {}
                (true, false) => return Err(RowError::UnnamedColumn((*cell).to_owned())),
                (false, _) => {
                    let [name, text] = [column.as_str(), *cell].map(serde_json::Value::from);
                    fields.push(format!("{name}:{text}"));
                }
            }
        }
        Ok(format!("{{{}}}", fields.join(",")))
    }
}

impl Rows for Table {
    fn next(&mut self) -> Result<Option<Row>, Failure> {
        loop {
            let Some(Record { number, cells, is_whole }) = self.records.next()? else {
                return Ok(None);
            };
            if !is_whole {
                let why =
                    "it has a quote that is never closed, so the rest of the file cannot be read";
                return Ok(Some((number, Err(why.to_owned()))));
            }
            if cells.iter().any(|cell| !cell.trim_ascii().is_empty()) {
                return Ok(Some((number, self.items(&cells).map_err(|error| error.to_string()))));
            }
        }
    }
}

/// Returns the index of the column `name`, matching exactly or else case-insensitively.
fn column(columns: &[String], name: &str, number: u64) -> Result<usize, Failure> {
    let those = |same: fn(&str, &str) -> bool| -> Vec<usize> {
        (0..columns.len()).filter(|at| same(&columns[*at], name)).collect()
    };
    let exact = those(<str as PartialEq>::eq);
    let found = if exact.is_empty() { those(str::eq_ignore_ascii_case) } else { exact };
    let message = match found[..] {
        [one] => return Ok(one),
        [] => format!("line {number}: the table has no column `{name}`: {}", columns.join(", ")),
        _ => format!("line {number}: the table has several columns `{name}`"),
    };
    Err(Failure::new(Code::Usage, message))
}

fn no_header(lines: &[Vec<u8>], key: &str) -> Failure {
    let line = lines.iter().map(|line| line.trim_ascii()).find(|line| !line.is_empty());
    let line = line.unwrap_or_default();
    let excerpt: String = String::from_utf8_lossy(line).chars().take(MAX_SHOWN_CHARS).collect();
    let why = if std::str::from_utf8(line).is_err() {
        NOT_UTF8
    } else {
        "use --key to name another column"
    };
    let message = format!(
        "line 1: `{}` starts neither JSON nor a table with a column `{key}`: {why}",
        excerpt.escape_debug()
    );
    Failure::new(Code::Usage, message)
}

/// A row's raw cells.
struct Record {
    /// The number of the row's first line.
    number: u64,
    cells: Vec<Vec<u8>>,
    /// Whether the row is complete, rather than cut off inside a quote by the end of the file.
    is_whole: bool,
}

/// Splits a file into raw rows.
///
/// A quoted cell may contain separators, line endings, and doubled quotes (RFC 4180). A cell that
/// merely starts with a quote is not treated as quoted: people write `"Kid A" (album)`, and many
/// programs write tables without any quoting.
struct Records {
    lines: Lines,
    separator: u8,
}

/// The text of the current row, including the lines that a quoted cell continues on.
struct RowText {
    bytes: Vec<u8>,
    /// The line ending of the last line.
    end: Vec<u8>,
}

impl RowText {
    fn of(mut line: Vec<u8>) -> RowText {
        let len =
            line.iter().rposition(|byte| !matches!(byte, b'\n' | b'\r')).map_or(0, |at| at + 1);
        let end = line.split_off(len);
        RowText { bytes: line, end }
    }
}

impl Records {
    fn of(lines: Lines, separator: u8) -> Records {
        Records { lines, separator }
    }

    fn next(&mut self) -> Result<Option<Record>, Failure> {
        let mut text = loop {
            let Some(line) = self.lines.next()? else { return Ok(None) };
            let text = RowText::of(line);
            if !text.bytes.is_empty() {
                break text;
            }
        };
        let (number, mut cells, mut at) = (self.lines.number(), Vec::new(), 0);
        loop {
            let quoted = if text.bytes[at..].starts_with(b"\"") {
                match self.quoted(&mut text, at)? {
                    Quoted::Open => return Ok(Some(Record { number, cells, is_whole: false })),
                    Quoted::Cell(cell, end) => Some((cell, end)),
                    Quoted::Plain => None,
                }
            } else {
                None
            };
            let (cell, end) = quoted.unwrap_or_else(|| {
                let left = &text.bytes[at..];
                let len =
                    left.iter().position(|byte| *byte == self.separator).unwrap_or(left.len());
                (left[..len].to_vec(), at + len)
            });
            cells.push(cell);
            if end == text.bytes.len() {
                return Ok(Some(Record { number, cells, is_whole: true }));
            }
            at = end + 1;
        }
    }

    /// Reads the cell whose opening quote is at `begin`, including any further lines that it spans.
    fn quoted(&mut self, text: &mut RowText, begin: usize) -> Result<Quoted, Failure> {
        let (len, end, mut taken) = (text.bytes.len(), text.end.clone(), Vec::new());
        let (mut cell, mut at) = (Vec::new(), begin + 1);
        loop {
            let left = &text.bytes[at..];
            let Some(quote) = left.iter().position(|byte| *byte == b'"') else {
                let Some(line) = self.lines.next()? else { return Ok(Quoted::Open) };
                text.bytes.append(&mut text.end);
                cell.extend_from_slice(&text.bytes[at..]);
                at = text.bytes.len();
                taken.push(line.clone());
                let RowText { bytes, end } = RowText::of(line);
                text.bytes.extend(bytes);
                text.end = end;
                if text.bytes.len() > MAX_LINE_BYTES {
                    let number = self.lines.number() - taken.len() as u64;
                    let message = format!("line {number}: a quote that opens there is not closed");
                    return Err(Failure::new(Code::Usage, message));
                }
                continue;
            };
            cell.extend_from_slice(&left[..quote]);
            at += quote + 1;
            if text.bytes.get(at) == Some(&b'"') {
                cell.push(b'"');
                at += 1;
                continue;
            }
            let blank = text.bytes[at..].iter().take_while(|byte| **byte == b' ').count();
            let after = at + blank;
            if text.bytes.get(after).is_none_or(|byte| *byte == self.separator) {
                return Ok(Quoted::Cell(cell, after));
            }
            // This quote does not close the cell, so the cell is not quoted, and the following
            // lines are separate rows.
            self.lines.put_back(taken);
            text.bytes.truncate(len);
            text.end = end;
            return Ok(Quoted::Plain);
        }
    }
}

/// The result of reading a cell that starts with a quote.
enum Quoted {
    /// A quoted cell: its contents, and the offset after it.
    Cell(Vec<u8>, usize),
    /// An unquoted cell that merely starts with a quote.
    Plain,
    /// The file ends inside the cell.
    Open,
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    type Read = Vec<(u64, Result<(String, String), String>)>;

    fn read(file: &str, value: Option<&str>) -> Result<Read, Failure> {
        let wanted = Wanted { key: Some("id".to_owned()), value: value.map(str::to_owned) };
        let lines = Lines::of(Box::new(Cursor::new(file.to_owned())));
        let (mut table, mut rows) = (Table::begin(lines, &wanted)?, Vec::new());
        let text = |bytes: &Blob| String::from_utf8(bytes.0.clone()).unwrap();
        while let Some((number, row)) = table.next()? {
            let item = row.map(|items| match &items[..] {
                [(key, ValueDoc::Register(value))] => (text(key), text(value)),
                other => panic!("expected one register: {other:?}"),
            });
            rows.push((number, item));
        }
        Ok(rows)
    }

    fn row(number: u64, key: &str, value: &str) -> (u64, Result<(String, String), String>) {
        (number, Ok((key.to_owned(), value.to_owned())))
    }

    #[test]
    fn tables_are_read_as_spreadsheets_save_them() {
        let wanted = [row(2, "7", "1.90"), row(3, "8", "a, \"b\"")];
        for file in [
            "id,v\n7,1.90\n8,\"a, \"\"b\"\"\"\n",
            "\"id\";\"v\"\r\n\"7\";\"1.90\"\r\n\"8\";\"a, \"\"b\"\"\"",
            "V\tID\r1.90\t7\ra, \"b\"\t8\r",
            "id; v\n7; 1.90\n8; a, \"b\"\n",
            "id ,v ,\n7,1.90,\n8,\"a, \"\"b\"\"\",\n,,\n  \n",
        ] {
            assert_eq!(read(file, Some("v")).unwrap(), wanted, "{file}");
        }
        let titled = "Members\n\nmade on,2026\nid,v\n7,x\n\n8,\"two\nlines\"\n9,y\n";
        let rows = [row(5, "7", "x"), row(7, "8", "two\nlines"), row(9, "9", "y")];
        assert_eq!(read(titled, Some("v")).unwrap(), rows);
        assert_eq!(
            read("id,v\n007,1.0\n", None).unwrap(),
            [row(2, "007", r#"{"id":"007","v":"1.0"}"#)]
        );
    }

    #[test]
    fn a_quote_that_encloses_no_cell_is_text() {
        let rows = read(
            "id\tv\n1\t\"Kid A\" (album)\n2\t\"Unclosed\n3\t5\" pipe\n4\t\"y\" z\n5\tw\n",
            Some("v"),
        );
        let wanted = [
            row(2, "1", "\"Kid A\" (album)"),
            row(3, "2", "\"Unclosed"),
            row(4, "3", "5\" pipe"),
            row(5, "4", "\"y\" z"),
            row(6, "5", "w"),
        ];
        assert_eq!(rows.unwrap(), wanted);
        let rows = read("id,v\n1,\"two\r\nlines\" ,\n2,\"\"\n3,\"\"\"\"\n", Some("v")).unwrap();
        assert_eq!(rows, [row(2, "1", "two\r\nlines"), row(4, "2", ""), row(5, "3", "\"")]);
    }

    #[test]
    fn errors_are_reported_per_row() {
        let rows = read("id,v\n1\n2,a,b\n 3,a\n,a\n5,ok\n6,\"open\n7,a\n", Some("v")).unwrap();
        let wrong: Vec<u64> =
            rows.iter().filter(|(_, row)| row.is_err()).map(|row| row.0).collect();
        assert_eq!(wrong, [2, 3, 4, 5, 7]);
        assert_eq!(rows[4], row(6, "5", "ok"));
        for (file, value) in
            [("name;born\nada;1815\n", None), ("id\n1\n", Some("v")), ("id,ID,id\n", None)]
        {
            assert!(read(file, value).is_err(), "{file}");
        }
    }
}
