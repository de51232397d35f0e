//! Requests about applications that several commands need.

use std::path::Path;

use quorate_control::protocol::app::{AppAnswer, AppRequest};
use quorate_control::protocol::{Code, Failure, Reply, Request};
use quorate_control::session::Session;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;

/// Timeout for each of an application request's operations on the cluster, in milliseconds.
const APP_TIMEOUT_MS: u64 = 5_000;

pub(super) fn wrap_request(ask: AppRequest) -> Request {
    Request::App { timeout_ms: APP_TIMEOUT_MS, ask: Box::new(ask) }
}

/// Returns an application's current definition, if it has one.
pub(super) async fn definition_of(data: &Path, name: &Name) -> Result<Option<Definition>, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let definition =
        match session.last_reply(wrap_request(AppRequest::Show { name: name.clone() })).await {
            Ok(Some(Reply::App(AppAnswer::Defined { definition }))) => Some(*definition),
            Err(failure) if failure.code != Code::NotFound => return Err(failure),
            _ => None,
        };
    session.close().await.map(|()| definition)
}
