//! The defaults of `copies` and `keep`, which databases and volumes share.

use crate::values::Span;

/// Default and maximum retention of the point-in-time history, in milliseconds.
pub(crate) const RETENTION_MS: (u64, u64) = (24 * 3_600_000, 365 * 24 * 3_600_000);

pub(crate) fn two() -> u32 {
    2
}

pub(crate) fn day() -> Span {
    Span(RETENTION_MS.0)
}

pub(crate) fn is_day(span: &Span) -> bool {
    *span == day()
}
