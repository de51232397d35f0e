//! Error responses as `application/problem+json` (RFC 9457), with the same error codes as `--json`.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::node::NodeError;

/// The media type of error responses.
const KIND: &str = "application/problem+json";

/// An HTTP error response.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    status: StatusCode,
    failure: Failure,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Whether the caller lacks a permission, which is audited whatever the status.
    pub(super) is_denial: bool,
}

impl Problem {
    pub(super) fn new(status: StatusCode, code: Code, message: impl Into<String>) -> Problem {
        Problem {
            status,
            failure: Failure::new(code, message),
            headers: Vec::new(),
            is_denial: false,
        }
    }

    pub(super) fn denial(self) -> Problem {
        Problem { is_denial: true, ..self }
    }

    /// Returns a 400 response for an invalid request.
    pub(super) fn usage(message: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, Code::Usage, message)
    }

    /// Serializes the problem as a raw HTTP/1.1 response, for a connection that is about to be
    /// closed outside the HTTP server.
    pub(super) fn to_raw_response(&self) -> Vec<u8> {
        let status = self.status;
        let reason = status.canonical_reason().unwrap_or_default();
        let mut words = format!("HTTP/1.1 {} {reason}\r\nconnection: close\r\n", status.as_u16());
        let body = self.document();
        words.push_str(&format!("content-type: {KIND}\r\ncontent-length: {}\r\n", body.len()));
        for (name, value) in &self.headers {
            let value = value.to_str().expect("response headers are ASCII");
            words.push_str(&format!("{name}: {value}\r\n"));
        }
        format!("{words}\r\n{body}").into_bytes()
    }

    fn document(&self) -> String {
        let Problem { status, failure, .. } = self;
        let mut document = json!({
            "type": "about:blank",
            "title": status.canonical_reason(),
            "status": status.as_u16(),
            "code": failure.code,
            "detail": failure.message,
        });
        for (name, value) in &failure.detail {
            // Details must not overwrite the standard fields above.
            let document = document.as_object_mut().expect("guaranteed by the code above");
            document.entry(name).or_insert_with(|| value.clone());
        }
        document.to_string()
    }

    /// Marks the failed change as having an unknown outcome: it may have been made anyway.
    pub(super) fn outcome_unknown(mut self) -> Problem {
        if !self.failure.detail.contains_key("outcome") {
            self.failure = self.failure.unanswered().of_a_change();
        }
        self
    }

    /// Returns whether the error means that no answer arrived from the node or cluster.
    pub(super) fn is_unanswered(&self) -> bool {
        self.failure.unanswered
    }

    /// Adds a header to the response.
    pub(super) fn with(mut self, name: HeaderName, value: HeaderValue) -> Problem {
        self.headers.push((name, value));
        self
    }
}

impl From<NodeError> for Problem {
    fn from(error: NodeError) -> Problem {
        Failure::from(error).into()
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Problem {
        let status = match failure.code {
            Code::Failed | Code::Listen => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Usage => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Refused | Code::Lost | Code::OldToken => StatusCode::CONFLICT,
            Code::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Storage => StatusCode::INSUFFICIENT_STORAGE,
            Code::Stale => StatusCode::PRECONDITION_FAILED,
            Code::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        };
        Problem { status, failure, headers: Vec::new(), is_denial: false }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.status, self.document()).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(KIND));
        response.headers_mut().extend(self.headers.clone());
        // Attach the problem, so that the router can mark its outcome as unknown if the request was
        // a change.
        response.extensions_mut().insert(self);
        response
    }
}
