//! Finds the application that belongs to the working directory.
//!
//! A stack records the directories and repositories that have deployed it. A project's name would not do: many
//! are called `app`, and `--name` can choose another. A command may replace data, so nothing is guessed.

use std::path::Path;

use quorate_control::operations::app::Status;
use quorate_control::protocol::Failure;
use quorate_control::protocol::app::{AppDoc, AppState};
use quorate_control::session::Session;
use quorate_core::apps::values::Name;
use quorate_stack::Files;
use serde::Deserialize;

use super::origin;
use super::stack::failure;
use crate::cli::app_requests::definition_of;

/// The rest of a definition may need files that only a deploy has, such as its `env_file`.
#[derive(Deserialize)]
struct Named {
    name: Name,
}

/// Returns `given`, or else the only application that was deployed from the working directory.
pub(in crate::cli) async fn application(data: &Path, given: Option<Name>) -> Result<Name, Failure> {
    if let Some(name) = given {
        return Ok(name);
    }
    let checkout = Files::new(&[]).map_err(failure)?.checkout;
    let defined: Vec<Name> =
        origin::definitions()?.iter().map(|path| name_in(path)).collect::<Result<_, _>>()?;

    let mut found = Vec::new();
    for app in applications(data).await? {
        let Ok(name) = app.name.parse::<Name>() else { continue };
        // Without a quorum, the status has no services.
        let may_be_stack = !app.deployment.services.is_empty() || app.state == AppState::Unknown;
        let is_own = defined.contains(&name)
            || may_be_stack
                && definition_of(data, &name)
                    .await?
                    .and_then(|it| it.stack)
                    .is_some_and(|stack| checkout.identifies(&stack));
        found.extend(is_own.then_some(name));
    }

    match &found[..] {
        [only] => Ok(only.clone()),
        [] => Err(Failure::usage(
            "no application was deployed from this directory: add its name, from `quorate app list`",
        )),
        all => Err(Failure::usage(format!(
            "several applications were deployed from this directory ({}): add the name of one",
            all.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
        ))),
    }
}

fn name_in(path: &Path) -> Result<Name, Failure> {
    let text = std::fs::read_to_string(path).ok();
    let named = text.and_then(|it| toml::from_str::<Named>(it.trim_start_matches('\u{feff}')).ok());
    named.map(|it| it.name).ok_or_else(|| {
        Failure::usage(format!(
            "cannot read `name` from {}: correct the file, or add the application's name",
            path.display()
        ))
    })
}

async fn applications(data: &Path) -> Result<Vec<AppDoc>, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let all = session.all(Status { name: None }).await?;
    session.close().await.map(|()| all)
}
