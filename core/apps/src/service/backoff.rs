//! The pauses between the retries of a call.

use alloc::format;
use core::str::FromStr;

use crate::values::{Span, ValidationError};

/// The default pause, in milliseconds.
pub(super) const DEFAULT_MS: u64 = 50;
/// The longest pause that a call may ask for, in milliseconds.
const MAX_PAUSE_MS: u64 = 600_000;

/// A pause that doubles up to a maximum, written as `100ms..2s`, or a constant one, as `100ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backoff {
    next_ms: u64,
    max_ms: u64,
}

impl Backoff {
    /// Returns the next pause in milliseconds, and doubles the following one.
    pub(super) fn advance(&mut self) -> u64 {
        let pause_ms = self.next_ms;
        self.next_ms = (2 * pause_ms).min(self.max_ms);
        pause_ms
    }
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { next_ms: DEFAULT_MS, max_ms: DEFAULT_MS }
    }
}

impl FromStr for Backoff {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<Backoff, ValidationError> {
        let (first, max) = text.split_once("..").unwrap_or((text, text));
        let Span(next_ms) = first.trim().parse()?;
        let Span(max_ms) = max.trim().parse()?;
        if next_ms == 0 || next_ms > max_ms || max_ms > MAX_PAUSE_MS {
            return Err(ValidationError(format!(
                "`{}` is not a valid backoff: give the first pause and the longest, from 1ms to {}, \
                 as in `100ms..2s`",
                text.escape_debug(),
                Span(MAX_PAUSE_MS)
            )));
        }
        Ok(Backoff { next_ms, max_ms })
    }
}
