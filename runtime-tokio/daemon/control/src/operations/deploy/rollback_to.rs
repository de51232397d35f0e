//! `quorate rollback`, with the number of a deploy.

use quorate_core::apps::definition::release::Releases;
use quorate_core::apps::definition::release::undo::{Attempt, Stage};
use quorate_core::apps::deploy::Kind;
use quorate_core::apps::deploy::request::rollback_target;
use quorate_core::apps::record::{Moved, View};
use quorate_core::apps::update;
use quorate_core::apps::values::{Id, Name};

use super::change::{define, refusal, request, write_change};
use super::notes::release_note;
use super::staging::stage;
use crate::app::{Apps, missing};
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<RollbackTo>();

/// Restores the version of a deploy.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RollbackTo {
    pub name: Name,
    pub number: u64,
}

impl Operation for RollbackTo {
    const FAMILY: Family = Family::App;
    const NAME: &str = "rollback_to";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("roll back application", &format!("{} {}", self.name, self.number))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let apps = &Apps::new(context);
        replies.send(boxed(|| roll_back(apps, &self.name, Some(self.number))).await?).await
    }
}

/// Returns to the version of the deploy `number`, or else to the last other one that was ready.
pub(super) async fn roll_back(
    apps: &Apps<'_>,
    name: &Name,
    number: Option<u64>,
) -> Result<DoneDoc, Failure> {
    apps.check_not_restoring(name).await?;
    let withdraw = |view: &View, _| Ok(request().withdraw(view, name).filter(|_| number.is_none()));
    if write_change(apps, name, withdraw).await?.1.is_some() {
        let note = "the deploy in progress is withdrawn, and had not changed anything".to_owned();
        return Ok(DoneDoc::new(name, Outcome::RolledBack, Some(note)));
    }

    let view = apps.view().await?;
    let app = view.app(name).ok_or_else(|| missing(name))?;
    let target = rollback_target(&view, app, number).map_err(|why| refusal(name, &why))?;
    if number.is_some() && *target == app.definition {
        return Ok(DoneDoc::new(name, Outcome::Unchanged, None));
    }
    apps.check_secrets(target).await?;
    stage(apps, target, Kind::Rollback).await?;

    let next = |view: &View, revision| {
        let app = view.app(name).ok_or_else(|| missing(name))?;
        // The placer may have rolled it back meanwhile.
        let target = rollback_target(view, app, number).map_err(|why| refusal(name, &why))?;
        let (mut app, update) = update::return_to((app, view.update(name)), target, revision);
        let to = view.deployments().releases.get(name).and_then(Releases::undoing_node);
        if let Some(to) = to.filter(|node| view.is_up(*node) && !target.database.is_empty()) {
            app.moved = Some(Moved { to: Id(to), at: revision });
        }
        Ok(request().record(view, Kind::Rollback, app, Some(update)))
    };
    let (before, _) = define(apps, name, next).await?;

    let has_data = before.app(name).is_some_and(|app| !app.definition.database.is_empty());
    let is_undone = |it: &Attempt| it.is_open() || it.stage == Stage::Undone;
    let note = (has_data && !before.attempt(name).is_some_and(is_undone)).then(|| {
        let has_release = before.app(name).is_some_and(|it| !it.definition.release.is_empty());
        let point = if has_release { "--before-release" } else { "--at TIME" };
        format!("its data is unchanged; `quorate app restore {name} {point}` undoes a migration")
    });
    Ok(DoneDoc::new(name, Outcome::RolledBack, release_note(&before, name).or(note)))
}
