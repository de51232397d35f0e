//! `quorate backup restore`.

use std::path::Path;

use clap::Args;
use quorate_backup::{Listing, Manifest, Repository};
use quorate_control::backup::increments::{self, RolledForward};
use quorate_control::backup::{failure, stage};
use quorate_control::client::prompt::require_confirmation;
use quorate_control::operations::backup::{self, CheckRestore, Hold, OverwritesDoc, RestoreReply};
use quorate_control::protocol::backup::{
    IncrementsDoc, ProgressDoc, RestoreOptions, RestoreScope, RestoredDoc,
};
use quorate_control::protocol::{Code, Failure};
use quorate_control::session::Session;

use super::progress::Progress;
use super::{Source, ask, print};
use crate::cli::output::Output;
use crate::cli::remote::link;
use crate::cli::text::utc;
use crate::cli::transfers::files;

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Restore {
    #[command(flatten)]
    source: Source,
    /// The backup, by its id or number [default: the latest]
    #[arg(long)]
    id: Option<String>,
    /// With --id: also apply the changes that were shipped after that snapshot, as is done without --id
    #[arg(long, requires = "id")]
    increments: bool,
    /// Restore only this application, with its databases
    #[arg(long, value_name = "NAME")]
    app: Option<String>,
    /// With --store: restore into a store of this name instead
    #[arg(long, value_name = "NAME")]
    into: Option<String>,
    /// Do not start the restored applications
    #[arg(long)]
    stopped: bool,
    /// Accept a backup that is marked as incomplete, or stop at a snapshot's first damaged increment
    #[arg(long)]
    allow_incomplete: bool,
    /// Replace an existing store or application without asking
    #[arg(long)]
    yes: bool,
}

/// Adds advice to the failure to open a location.
fn with_hint(why: Failure, scope: &RestoreScope) -> Failure {
    match scope {
        RestoreScope::App { name } if why.code == Code::NotFound => Failure {
            message: format!("{why}. For snapshots, append /{name} to `snapshots.to`"),
            ..why
        },
        _ => why,
    }
}

/// Returns the backup with the newest data, counting its increments. If `id` is given, that is the
/// backup itself, or the scheduled snapshot whose increments continue past it.
async fn most_recent(
    repository: &Repository,
    listing: &Listing,
    id: Option<&str>,
) -> Result<(String, Option<IncrementsDoc>), Failure> {
    let all = increments::describe(repository, listing).await?;
    let last = match id {
        Some(id) => id,
        None => &stage::latest(listing)?.id,
    };
    let found = increments::base_of(&all, last);
    Ok(found.map_or((last.to_owned(), None), |it| (it.id.clone(), it.increments)))
}

/// Only a full restore creates a cluster, and so needs a first revision.
async fn min_revision(
    repository: &Repository,
    listing: &Listing,
    scope: &RestoreScope,
) -> Result<u64, Failure> {
    match scope {
        RestoreScope::All => stage::first_revision(repository, listing).await,
        _ => Ok(0),
    }
}

fn scope(store: Option<String>, args: &Restore) -> Result<RestoreScope, Failure> {
    Ok(match (store, args.app.clone(), args.into.clone()) {
        (None, None, None) => RestoreScope::All,
        (Some(name), None, into) => {
            RestoreScope::Store { into: into.unwrap_or_else(|| name.clone()), name }
        }
        (None, Some(name), None) => RestoreScope::App { name },
        _ => {
            return Err(Failure::usage("give either --app, or --store with an optional --into"));
        }
    })
}

/// Asks the node what the restore would overwrite, and the user whether it may.
async fn confirm(
    data: &Path,
    manifest: &Manifest,
    options: &mut RestoreOptions,
) -> Result<Session, Failure> {
    let check = CheckRestore { scope: options.scope.clone(), origin: manifest.origin.clone() };
    let mut session = ask(data, check).await?;
    while let Some(reply) = session.next().await? {
        if let (Some(OverwritesDoc { what }), false) = (reply.take(), options.overwrite) {
            tokio::task::spawn_blocking(move || require_confirmation(&what))
                .await
                .map_err(|error| Failure::failed(error.to_string()))??;
            options.overwrite = true;
        }
    }
    Ok(session)
}

/// Has the node hold a temporary file for as long as a session in `holds` is open.
async fn hold(data: &Path, path: &Path, holds: &mut Vec<Session>) -> Result<(), Failure> {
    // Then the file is on this machine.
    if link::current().is_some() {
        return Ok(());
    }
    let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut session = ask(data, Hold { file }).await?;
    session.next().await?;
    holds.push(session);
    Ok(())
}

/// Lets the node restore the staged backup. Returns what is left to do, and what was left out.
async fn apply(
    session: &mut Session,
    request: backup::Restore,
    mut progress: Progress,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    session.ask(request).await?;
    let mut result = Default::default();
    while let Some(reply) = session.next().await? {
        match reply.take() {
            Some(RestoreReply::Progress(ProgressDoc { label, done, total })) => {
                progress.show(&label, done, Some(total));
            }
            Some(RestoreReply::Restored(RestoredDoc { todo, left_out })) => {
                result = (todo, left_out);
            }
            None => {}
        }
    }
    Ok(result)
}

pub(super) async fn run(
    data: &Path,
    store: Option<String>,
    args: Restore,
    output: &mut Output,
) -> Result<(), Failure> {
    let scope = scope(store, &args)?;
    let (location, repository) = args.source.open().await.map_err(|why| with_hint(why, &scope))?;
    let listing = repository.list().await.map_err(failure)?;
    let id = match &args.id {
        Some(id) => Some(repository.resolve(id).await.map_err(failure)?),
        None => None,
    };
    let (base, mut shipped) = most_recent(&repository, &listing, id.as_deref()).await?;
    let exact = id.filter(|_| !args.increments);
    let mut manifest =
        repository.manifest(exact.as_ref().unwrap_or(&base)).await.map_err(failure)?;
    let mut left = Vec::new();
    if let Some(later) = shipped.take_if(|_| exact.is_some()) {
        left.push(format!(
            "the changes up to {} were left out: to restore them too, add --increments",
            utc(later.until_ms)
        ));
    }
    let mut progress = Progress::new(output.is_json());
    let mut holds = Vec::new();
    let rolled = match shipped {
        Some(IncrementsDoc { count, .. }) => {
            let applying = |done| progress.show("applying increments", done, None);
            let place = (data, async |path: &Path| hold(data, path, &mut holds).await);
            Some(increments::roll_forward((&repository, &manifest), count, place, applying).await?)
        }
        None => None,
    };
    drop(progress);
    if let Some(RolledForward { until_ms, defect, .. }) = &rolled {
        manifest.origin.created_ms = *until_ms;
        let lost = |why| format!("the changes after {}, because {why}", utc(*until_ms));
        manifest.missing.extend(defect.iter().map(lost));
    }
    let mut options = RestoreOptions {
        min_revision: min_revision(&repository, &listing, &scope).await?,
        scope,
        overwrite: args.yes,
        stopped: args.stopped,
        allow_incomplete: args.allow_incomplete,
    };
    stage::check_complete(&manifest, &options)?;
    let mut session = confirm(data, &manifest, &mut options).await?;
    let mut progress = Progress::new(output.is_json());
    let reading = |done, total| progress.show("reading the backup", done, Some(total));
    let place = (data, async |path: &Path| hold(data, path, &mut holds).await);
    let staged =
        stage::stage((&repository, &manifest), rolled.as_ref(), &options.scope, place, reading)
            .await;
    drop(rolled);
    let staged =
        staged.map_err(|why| Failure { message: format!("{why}; nothing was changed"), ..why })?;
    let _uploaded = link::current().map(|it| files::stage(it, staged.path())).transpose()?;
    let scope = options.scope.clone();
    let request = backup::Restore { file: stage::name_of(&staged), options };
    let (todo, left_out) = apply(&mut session, request, progress).await?;
    left.extend(todo);
    print::restored((&manifest, &location), &scope, (&left, &left_out), output)
}
