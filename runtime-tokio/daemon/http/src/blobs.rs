//! Values of any size over HTTP: streamed request and response bodies, and range requests (RFC
//! 9110, section 14).

use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::unfold;
use quorate_core::entry::MAX_BODY_BYTES;
use quorate_core::reference::MAX_CONTENT_BYTES;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::blobs::Download;
use quorate_runtime_tokio::node::content::ContentError;
use quorate_runtime_tokio::node::content::blob_store::Pin;

use super::ApiState;
use super::problem::Problem;
use super::tags::matches_tag;
use quorate_control::failures::node_failure;
use quorate_control::protocol::{Blob, Code};

/// Timeout for receiving the next piece of a request body.
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads a request body as a value. A body too large for an entry is stored as a blob: the result
/// is then a reference to it, and a pin that keeps it on disk.
pub(super) async fn read_value(
    state: &ApiState,
    body: Body,
) -> Result<(Blob, Option<Pin>), Problem> {
    // Reject an oversized `Content-Length` before the client sends the body.
    let announced = body.size_hint().lower();
    if announced > MAX_CONTENT_BYTES {
        let message = format!(
            "the request body is {announced} bytes long, and the limit is {MAX_CONTENT_BYTES}"
        );
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, Code::Usage, message));
    }
    let (mut pieces, mut value) = (body.into_data_stream(), Vec::new());
    while value.len() <= MAX_BODY_BYTES {
        match next(&mut pieces).await? {
            Some(piece) => value.extend_from_slice(&piece),
            None => return Ok((Blob(value), None)),
        }
    }
    let mut upload = state.handles.node.upload().await?;
    let mut piece = Some(Bytes::from(value));
    while let Some(now) = piece {
        upload.write(now).await.map_err(failed)?;
        piece = next(&mut pieces).await?;
    }
    let (reference, pin) = upload.finish().await.map_err(failed)?;
    Ok((Blob(reference.text().into()), Some(pin)))
}

async fn next(pieces: &mut BodyDataStream) -> Result<Option<Bytes>, Problem> {
    match tokio::time::timeout(PIECE_TIMEOUT, pieces.next()).await {
        Ok(piece) => {
            piece.transpose().map_err(|_| Problem::usage("the request body is incomplete"))
        }
        Err(_) => {
            let message = format!(
                "no data of the request body was received for {} s",
                PIECE_TIMEOUT.as_secs()
            );
            Err(Problem::new(StatusCode::REQUEST_TIMEOUT, Code::Usage, message))
        }
    }
}

fn failed(error: ContentError) -> Problem {
    node_failure(NodeError::from(error)).into()
}

/// The byte range that a request selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestedRange {
    All,
    /// The offsets of the first and last byte, inclusive.
    Some(u64, u64),
    /// An unsatisfiable range.
    None,
}

impl RequestedRange {
    /// Evaluates the `Range` and `If-Range` headers for a value of length `bytes` with entity tag
    /// `tag`. Multiple ranges are not supported, and select the whole value.
    pub(super) fn of(headers: &HeaderMap, bytes: u64, tag: Option<&str>) -> RequestedRange {
        let range = headers.get(header::RANGE).and_then(|range| range.to_str().ok());
        let is_same = |known: &HeaderValue| tag.is_some_and(|tag| matches_tag(known, tag));
        let known = headers.get(header::IF_RANGE).is_none_or(is_same);
        let range = range.filter(|_| known).and_then(|range| range.strip_prefix("bytes="));
        let Some((first, last)) = range.and_then(|range| range.trim().split_once('-')) else {
            return RequestedRange::All;
        };
        let end = bytes.saturating_sub(1);
        let (first, last) = match (first.parse::<u64>(), last.parse::<u64>()) {
            (Ok(first), Ok(last)) if first <= last => (first, last.min(end)),
            (Ok(first), Err(_)) if last.is_empty() => (first, end),
            (Err(_), Ok(count)) if first.is_empty() => match count {
                0 => return RequestedRange::None,
                _ => (bytes.saturating_sub(count), end),
            },
            _ => return RequestedRange::All,
        };
        if first < bytes { RequestedRange::Some(first, last) } else { RequestedRange::None }
    }

    /// Returns the selected bytes as a half-open range.
    pub(super) fn range(self) -> std::ops::Range<u64> {
        match self {
            RequestedRange::All => 0..u64::MAX,
            RequestedRange::Some(first, last) => first..last + 1,
            RequestedRange::None => 0..0,
        }
    }
}

/// Streams a value, or a range of it, as a response. A failure before the first piece is an error
/// response; a later failure truncates the body.
pub(super) async fn stream_value(
    mut value: Download,
    wanted: RequestedRange,
) -> Result<Response, Problem> {
    let bytes = value.bytes();
    if wanted == RequestedRange::None {
        let message = format!("the range is not satisfiable: the value has {bytes} bytes");
        let none = HeaderValue::from_str(&format!("bytes */{bytes}")).expect("digits");
        return Err(Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, Code::Usage, message)
            .with(header::CONTENT_RANGE, none));
    }
    let left = value.left();
    let first = value.next().await.map_err(failed)?;
    let rest = unfold((first, value, false), |(piece, mut value, ended)| async move {
        if ended {
            return None;
        }
        let piece = match piece {
            Some(piece) => Ok(Some(piece)),
            None => value.next().await,
        };
        match piece {
            Ok(piece) => piece.map(|piece| (Ok(piece), (None, value, false))),
            Err(error) => Some((Err(error), (None, value, true))),
        }
    });
    let mut response = Body::from_stream(rest).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(left.end - left.start));
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if let RequestedRange::Some(first, last) = wanted {
        let range = HeaderValue::from_str(&format!("bytes {first}-{last}/{bytes}"));
        headers.insert(header::CONTENT_RANGE, range.expect("digits"));
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_clamped_to_the_value() {
        let wanted = |range: &str, bytes| {
            let mut headers = HeaderMap::new();
            headers.insert(header::RANGE, range.parse().unwrap());
            RequestedRange::of(&headers, bytes, Some("tag"))
        };
        assert_eq!(wanted("bytes=0-0", 10), RequestedRange::Some(0, 0));
        assert_eq!(wanted("bytes=5-99", 10), RequestedRange::Some(5, 9));
        assert_eq!(wanted("bytes=5-", 10), RequestedRange::Some(5, 9));
        assert_eq!(wanted("bytes=-3", 10), RequestedRange::Some(7, 9));
        assert_eq!(wanted("bytes=-30", 10), RequestedRange::Some(0, 9));
        for none in ["bytes=10-", "bytes=10-11", "bytes=-0"] {
            assert_eq!(wanted(none, 10), RequestedRange::None, "{none}");
        }
        for all in ["bytes=5-4", "bytes=0-1,3-4", "lines=0-1", "bytes=", "bytes=-", "bytes=a-b"] {
            assert_eq!(wanted(all, 10), RequestedRange::All, "{all}");
        }
        let mut headers = HeaderMap::new();
        headers.insert(header::RANGE, "bytes=0-0".parse().unwrap());
        headers.insert(header::IF_RANGE, "\"other\"".parse().unwrap());
        assert_eq!(
            RequestedRange::of(&headers, 10, Some("tag")),
            RequestedRange::All,
            "the value has changed, so the range is ignored"
        );
    }
}
