//! The identity of a span, and its text form in W3C Trace Context.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Identifies a span of a sampled trace. Displayed as the value of a `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpanContext {
    /// The trace's ID.
    pub trace_id: [u8; 16],
    /// The span's ID.
    pub span_id: [u8; 8],
}

impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace, span) = (u128::from_be_bytes(self.trace_id), u64::from_be_bytes(self.span_id));
        write!(f, "00-{trace:032x}-{span:016x}-01")
    }
}

/// A client's span, from a `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The IDs of the span and its trace.
    pub context: SpanContext,
    /// Whether the client records the trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses the value of a `traceparent` header. The standard says to ignore an invalid one.
    #[must_use]
    pub fn parse(text: &str) -> Option<TraceParent> {
        let mut fields = text.trim().split('-');
        let mut hex = |digits| {
            let is_hex =
                |field: &&str| field.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
            let field = fields.next().filter(|field| field.len() == digits).filter(is_hex)?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)? as u64, hex(2)?);
        // Later versions may add fields.
        let is_complete = version > 0 || fields.next().is_none();
        let context = SpanContext { trace_id: trace.to_be_bytes(), span_id: span.to_be_bytes() };
        (is_complete && version != 0xff && trace != 0 && span != 0)
            .then_some(TraceParent { context, is_sampled: flags & 1 == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7";

    #[test]
    fn a_traceparent_round_trips() {
        let text = format!("00-{IDS}-01");
        let parent = TraceParent::parse(&text).unwrap();
        assert!(parent.is_sampled);
        assert_eq!(parent.context.to_string(), text);
        assert!(!TraceParent::parse(&format!("00-{IDS}-02")).unwrap().is_sampled);
        assert_eq!(TraceParent::parse(&format!("01-{IDS}-03-later")), Some(parent));
    }

    #[test]
    fn an_invalid_traceparent_is_ignored() {
        let (trace, span) = IDS.split_once('-').unwrap();
        for text in [
            String::new(),
            format!("00-{IDS}"),
            format!("00-{IDS}-01-more"),
            format!("ff-{IDS}-01"),
            format!("00-{IDS}-+1"),
            format!("00-{}-01", IDS.to_uppercase()),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
            format!("00-{trace}-{span}0-01"),
        ] {
            assert_eq!(TraceParent::parse(&text), None, "{text}");
        }
    }
}
