//! Requests about applications that several commands need.

use std::path::Path;

use quorate_control::operations::app::Show;
use quorate_control::protocol::{Code, Failure};
use quorate_control::session::Session;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;

/// Returns an application's current definition, if it has one.
pub(super) async fn definition_of(data: &Path, name: &Name) -> Result<Option<Definition>, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let definition = match session.call(Show { name: name.clone() }).await {
        Ok(shown) => Some(*shown.definition),
        Err(failure) if failure.code != Code::NotFound => return Err(failure),
        Err(_) => None,
    };
    session.close().await.map(|()| definition)
}
