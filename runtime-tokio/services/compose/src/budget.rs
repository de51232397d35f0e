//! Limits the work of one conversion. A small file can repeat a large value, file or service.

use std::cell::Cell;

use crate::error::{Located, Problem};

/// Maximum number of bytes that a conversion reads, copies and validates.
const MAX_WORK_BYTES: usize = 8 << 20;

/// The bytes that a conversion has processed.
#[derive(Debug, Default)]
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    /// Counts `bytes`, which are caused by `line` of the Compose file.
    pub(crate) fn spend(&self, bytes: usize, line: usize) -> Result<(), Located> {
        self.0.set(self.0.get().saturating_add(bytes));
        self.check(line)
    }

    /// Fails once the limit has been exceeded.
    pub(crate) fn check(&self, line: usize) -> Result<(), Located> {
        if self.0.get() > MAX_WORK_BYTES {
            return Err(Located(line, Problem::TooLarge(MAX_WORK_BYTES, "bytes to process")));
        }
        Ok(())
    }
}
