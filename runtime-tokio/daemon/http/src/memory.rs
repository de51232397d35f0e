//! Counts requests and responses against the [memory budget](quorate_control::access::budget).

use std::sync::{Arc, Mutex, PoisonError};

use axum::body::{Body, HttpBody, to_bytes};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use futures_util::StreamExt;
use quorate_control::access::budget::{Exhausted, Reservation, UNCOUNTED_RESPONSE_BYTES, hold};
use quorate_control::access::connections::Connection;
use quorate_control::protocol::Code;

use super::problem::Problem;

/// Maximum size of a JSON request body, in bytes: enough for the largest transaction with every
/// byte escaped.
pub(super) const MAX_DOCUMENT_BYTES: usize = 8 << 20;
/// A longer value is charged as much as one of this length, because it is copied less often: it goes
/// to a blob as it arrives, and at most 2 MiB of it are buffered.
const MAX_CHARGED_VALUE_BYTES: usize = 800 << 10;
/// The copies of a body between the socket and the log.
const COPIES: usize = 5;

impl From<Exhausted> for Problem {
    fn from(exhausted: Exhausted) -> Problem {
        Problem::new(StatusCode::TOO_MANY_REQUESTS, Code::Refused, exhausted.to_string())
            .with(header::RETRY_AFTER, HeaderValue::from_static("1"))
    }
}

/// The memory of a request's body, until the request is answered.
pub(super) struct Charge(Arc<Mutex<Result<Reservation, Exhausted>>>);

impl Charge {
    /// Reserves memory for a body. One of unknown length is counted as it arrives.
    pub(super) fn of(body: Body, is_value: bool) -> Result<(Body, Charge), Exhausted> {
        let limit = if is_value { MAX_CHARGED_VALUE_BYTES } else { MAX_DOCUMENT_BYTES };
        let length = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let mut reservation = Reservation::new(true);
        reservation.resize(COPIES * length.unwrap_or(0).min(limit))?;
        let charge = Charge(Arc::new(Mutex::new(Ok(reservation))));
        if length.is_some() {
            return Ok((body, charge));
        }
        let shared = Charge(Arc::clone(&charge.0));
        let mut received = 0;
        let counted = body.into_data_stream().map(move |chunk| {
            let chunk = chunk?;
            received = limit.min(received + chunk.len());
            shared.resize(COPIES * received).map_err(axum::Error::new)?;
            Ok::<_, axum::Error>(chunk)
        });
        Ok((Body::from_stream(counted), charge))
    }

    fn resize(&self, bytes: usize) -> Result<(), Exhausted> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let resized = state.as_mut().map_err(|it| *it)?.resize(bytes);
        resized.inspect_err(|exhausted| *state = Err(*exhausted))
    }

    /// Fails if reading the body was aborted because the budget was exhausted.
    pub(super) fn finish(self) -> Result<(), Exhausted> {
        self.resize(0)
    }
}

/// Counts the response to a read until it has been sent.
pub(super) async fn hold_response(
    response: Response,
    connection: Option<&Connection>,
) -> Result<Response, Problem> {
    let length = response.body().size_hint().exact().unwrap_or(0);
    if length <= UNCOUNTED_RESPONSE_BYTES as u64 {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await;
    let bytes = bytes
        .map_err(|error| Problem::new(StatusCode::BAD_GATEWAY, Code::Failed, error.to_string()))?;
    Ok(Response::from_parts(parts, hold(bytes, connection)?.into()))
}
