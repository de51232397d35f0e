//! `quorate app apply`, which uploads the artifact first, and `app restore --before-release`.

use std::path::Path;

use quorate_control::protocol::app::{AppAnswer, AppAsk};
use quorate_control::protocol::{Failure, Reply};
use quorate_control::session::Session;
use quorate_core::apps::words::Name;

use super::app::artifact::Packed;
use super::app::wrap_request;
use super::ask::ask;
use super::output::Output;
use super::text::utc;

pub(super) async fn run(data: &Path, path: &Path, output: &mut Output) -> Result<(), Failure> {
    let definition = Packed::read(path)?.upload(data).await?;
    ask(data, wrap_request(AppAsk::Apply { definition: Box::new(definition) }), output).await
}

/// Returns when the application's latest release command began.
pub(super) async fn release_time(data: &Path, name: &Name) -> Result<u64, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let status =
        session.last_reply(wrap_request(AppAsk::Status { name: Some(name.clone()) })).await?;
    session.close().await?;
    match status {
        Some(Reply::App(AppAnswer::App(app))) if let Some(at_ms) = app.deployment.release_ms => {
            let Some(first_ms) = app.deployment.failed_release_ms else { return Ok(at_ms) };
            let message = format!(
                "an earlier release of `{name}` has failed or was rolled back. Use --at '{}' for the data from \
                 before the first attempt, or --at '{}' to keep that attempt's changes and the writes \
                 that followed it",
                utc(first_ms),
                utc(at_ms)
            );
            Err(Failure::refused(message))
        }
        _ => Err(Failure::not_found(format!("`{name}` has not run a `release` command: use --at"))),
    }
}
