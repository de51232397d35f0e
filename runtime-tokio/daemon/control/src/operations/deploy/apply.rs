//! `quorate app apply`

use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::request::latest_number;
use quorate_core::apps::deploy::{Change, Kind, is_working};
use quorate_core::apps::record::View;
use quorate_core::apps::record::update::Phase;

use super::change::{define, refusal, request, retry_orders};
use super::checks::{check_data, validate};
use super::images::pull;
use super::notes::{self, release_note};
use super::staging::stage;
use crate::app::Apps;
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<Apply>();

/// Creates an application, or starts a deploy of its new definition at once.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Apply {
    pub definition: Box<Definition>,
    /// The paths whose data the definition may leave behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<String>,
    /// The number of the latest deploy when the client began, or 0 if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
}

impl Operation for Apply {
    const FAMILY: Family = Family::App;
    const NAME: &str = "apply";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("define application", self.definition.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let Apply { mut definition, without, expected } = self;
        let apps = &Apps::new(context);
        Box::pin(apps.seal_env(&mut definition, false)).await?;
        replies.send(boxed(|| apply(apps, *definition, &without, expected)).await?).await
    }
}

/// Starts a deploy, and does not follow it. `expected` is the latest one from when the client began.
async fn apply(
    apps: &Apps<'_>,
    mut definition: Definition,
    without: &[String],
    expected: Option<u64>,
) -> Result<DoneDoc, Failure> {
    let name = &definition.name.clone();
    let view = apps.view().await?;
    let expected = expected.unwrap_or_else(|| latest_number(&view, name));
    validate(apps, &mut definition).await?;
    // Nobody would see the placer's failure to fetch it.
    stage(apps, &definition, Kind::Apply).await?;
    let pull_failure = pull(apps, &mut definition).await?;

    let next = |view: &View, revision| {
        check_data(view, &definition, without, false)?;
        request().apply(view, &definition, expected, revision).map_err(|it| refusal(name, &it))
    };
    let (before, change) = define(apps, name, next).await?;
    apps.prune_artifacts(name).await;
    retry_orders(apps, &before, name).await?;

    let done = match before.app(name) {
        None => Outcome::Defined,
        Some(app) if app.definition == definition => Outcome::Unchanged,
        Some(_) => Outcome::Changed,
    };
    let untried = change.and_then(|it| untried_note(&before, &it));
    let notes = [pull_failure, release_note(&before, name), untried].into_iter().flatten();
    let notes: Vec<String> = notes::about(&before, &definition).chain(notes).collect();
    Ok(DoneDoc::new(name, done, (!notes.is_empty()).then(|| notes.join("; "))))
}

/// Warns that `change` restarts a working version, and that nothing undoes it if it fails.
fn untried_note(view: &View, change: &Change) -> Option<String> {
    let name = &change.name;
    let (app, update) = change.app.as_ref()?;
    let is_final = update.as_ref()?.phase == Phase::Complete;
    (is_final && is_working(view, name) && app.build != view.app(name)?.build).then(|| {
        "a change of `mode` or of the data's paths has no trial, and is not rolled back if it fails"
            .to_owned()
    })
}
