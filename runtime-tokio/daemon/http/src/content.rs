//! Content negotiation, and the check that a request body can be stored unchanged.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use super::problem::Problem;
use quorate_control::protocol::Code;

/// Whether `Accept` prefers the JSON document to the bare value. A tie goes to the value.
pub(super) fn wants_document(headers: &HeaderMap) -> bool {
    let weight = |types: &[&str]| {
        let weights = list(headers, &header::ACCEPT).filter_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            let named = parts.next()?;
            let q = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
            let weight = q.map_or(1.0, |q| q.parse::<f32>().unwrap_or(0.0));
            types.iter().any(|kind| named.eq_ignore_ascii_case(kind)).then_some(weight)
        });
        weights.fold(0.0, f32::max)
    };
    let json = weight(&["application/json"]);
    json > weight(&["text/plain", "application/octet-stream"])
        && json >= weight(&["*/*", "text/*", "application/*"])
}

/// Rejects a partial or encoded body. Storing it would replace a value with different bytes than
/// the client intended.
pub(super) fn require_complete(headers: &HeaderMap) -> Result<(), Problem> {
    let length = headers.get(header::CONTENT_LENGTH).and_then(number);
    let whole = length.filter(|length| *length > 0).map(|n| format!("bytes 0-{}/{n}", n - 1));
    let is_whole = |range: &HeaderValue| whole.as_ref().is_some_and(|whole| range == whole);
    let is_partial = !headers.get_all(header::CONTENT_RANGE).iter().all(is_whole)
        || headers.get("upload-offset").is_some_and(|offset| number(offset) != Some(0))
        || headers.contains_key("x-update-range");
    if is_partial {
        return Err(Problem::usage(
            "partial and resumed uploads are not supported, and nothing was changed: send the whole value",
        ));
    }
    let other_than = |name: HeaderName, plain: &str| {
        list(headers, &name).find(|coding| !coding.eq_ignore_ascii_case(plain)).map(str::to_owned)
    };
    let encoded = |status, coding: String| {
        let message = format!(
            "the node does not decode `{coding}`, and nothing was changed: send the body without that encoding"
        );
        Problem::new(status, Code::Usage, message)
    };
    if let Some(coding) = other_than(header::CONTENT_ENCODING, "identity") {
        return Err(encoded(StatusCode::UNSUPPORTED_MEDIA_TYPE, coding)
            .with(header::ACCEPT_ENCODING, HeaderValue::from_static("identity")));
    }
    match other_than(header::TRANSFER_ENCODING, "chunked") {
        Some(coding) => Err(encoded(StatusCode::NOT_IMPLEMENTED, coding)),
        None => Ok(()),
    }
}

/// The elements of a comma-separated header, over all its lines.
fn list<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|element| !element.is_empty())
}

fn number(value: &HeaderValue) -> Option<u64> {
    value.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let line = |&(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        lines.iter().map(line).collect()
    }

    #[test]
    fn accept_is_weighed() {
        for (accept, is_document) in [
            ("application/json", true),
            ("Application/JSON; charset=utf-8", true),
            ("application/json, */*", true),
            ("text/plain;q=0.5, application/json;q=0.6", true),
            ("application/json;q=0", false),
            ("application/json;q=0.5, */*", false),
            ("application/json, text/plain, */*", false),
            ("application/json-seq", false),
            ("*/*", false),
        ] {
            assert_eq!(wants_document(&headers(&[("accept", accept)])), is_document, "{accept}");
        }
        assert!(!wants_document(&HeaderMap::new()));
    }

    #[test]
    fn only_a_complete_plain_body_is_accepted() {
        let accepts = |line| require_complete(&headers(&[("content-length", "4"), line])).is_ok();
        assert!(accepts(("content-range", "bytes 0-3/4")));
        assert!(accepts(("content-encoding", "identity")));
        for line in [
            ("content-range", "bytes 6-9/10"),
            ("content-range", "bytes 0-3/10"),
            ("content-range", "bytes 0-3/*"),
            ("content-range", "bytes */10"),
            ("upload-offset", "6"),
            ("content-encoding", "gzip"),
            ("transfer-encoding", "gzip, chunked"),
        ] {
            assert!(!accepts(line), "{line:?}");
        }
    }
}
