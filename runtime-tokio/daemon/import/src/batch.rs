//! Batches of rows that are sent to a node in one request.

#![expect(
    clippy::disallowed_types,
    reason = "the set is only used for membership tests, millions of times"
)]

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use quorate_bulk::page;
use quorate_control::protocol::{Failure, ValueDoc};

use crate::{Item, Rows};

/// Maximum number of items in a batch.
const MAX_ITEMS: usize = 4096;
/// Size in bytes at which a batch is full.
const MAX_BYTES: usize = 1 << 20;

/// A [page] that is being filled.
#[derive(Debug, Default)]
pub struct Batch {
    page: Vec<u8>,
    /// The input line of each item on the page.
    lines: Vec<u64>,
    /// The items of the current row that did not fit on the page. `line` is that row's line.
    pending: Vec<Item>,
    line: u64,
    /// Hashes of the keys that rows have set so far. `repeated` counts the rows that set one of
    /// them again.
    set: HashSet<u64>,
    repeated: u64,
    hasher: RandomState,
}

/// The reason why filling a page stopped.
#[derive(Debug)]
pub enum End {
    /// The page is full.
    Page,
    /// There are no more rows.
    File,
    /// The next row is invalid.
    Wrong {
        /// The row's line number.
        line: u64,
        /// The error message.
        why: String,
    },
}

impl Batch {
    /// Adds rows until the page is full, the file ends, or a row is invalid.
    ///
    /// # Errors
    ///
    /// Fails if the rest of the file cannot be read.
    pub fn fill(&mut self, rows: &mut dyn Rows) -> Result<End, Failure> {
        loop {
            while let Some(item) = self.pending.pop() {
                if self.lines.len() >= MAX_ITEMS || self.page.len() >= MAX_BYTES {
                    self.pending.push(item);
                    return Ok(End::Page);
                }
                self.push(&item);
            }
            let Some((line, items)) = rows.next()? else { return Ok(End::File) };
            match items {
                Ok(items) => {
                    if let [(key, ValueDoc::Register(_))] = &items[..] {
                        let is_new = self.set.insert(self.hasher.hash_one(&key.0));
                        self.repeated += u64::from(!is_new);
                    }
                    (self.pending, self.line) = (items, line);
                }
                Err(why) => return Ok(End::Wrong { line, why }),
            }
            self.pending.reverse();
        }
    }

    fn push(&mut self, (key, value): &Item) {
        match value {
            ValueDoc::Register(value) => page::add_register(&mut self.page, &key.0, &value.0),
            ValueDoc::Counter(value) => page::add_counter(&mut self.page, &key.0, *value),
            ValueDoc::Set(members) => {
                let members = members.iter().map(|member| &member.0[..]);
                page::add_set(&mut self.page, &key.0, members);
            }
        }
        self.lines.push(self.line);
    }

    /// Returns the number of rows that set a key which an earlier row had already set.
    #[must_use]
    pub fn repeated(&self) -> u64 {
        self.repeated
    }

    /// Returns the page and the input line of each of its items, and starts an empty page.
    pub fn take(&mut self) -> (Vec<u8>, Vec<u64>) {
        let next = (Vec::with_capacity(self.page.len()), Vec::with_capacity(self.lines.len()));
        (std::mem::replace(&mut self.page, next.0), std::mem::replace(&mut self.lines, next.1))
    }
}
