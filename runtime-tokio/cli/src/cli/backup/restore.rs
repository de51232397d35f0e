//! `quorate backup restore`.

mod layout;
mod report;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_backup::{Listing, Location, Manifest, Passphrase, Repository};
use quorate_control::backup::increments::{self, RolledForward};
use quorate_control::backup::setting::cluster_place;
use quorate_control::backup::{failure, stage};
use quorate_control::client::prompt::require_confirmation;
use quorate_control::operations::backup::{
    self, CheckRestore, Hold, OverwritesDoc, RestoreCluster, RestoreReply,
};
use quorate_control::protocol::backup::{
    IncrementsDoc, ProgressDoc, RestoreOptions, RestoreScope, RestoredDoc,
};
use quorate_control::protocol::restore::{CONTINUES_ON, Selection};
use quorate_control::protocol::{Code, Failure};
use quorate_control::session::{Session, ended};

pub(super) use layout::is_layout;

use super::progress::Progress;
use super::{Source, ask, key, print};
use crate::cli::app::parse_point_in_time;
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
    /// From a cluster's backups: go back to "2026-12-21 14:30" or "14:30:05" (UTC), or by an age such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
    at: Option<u64>,
    /// With --id: also apply the changes that were shipped after that snapshot, as is done without --id
    #[arg(long, requires = "id")]
    increments: bool,
    /// Restore only this application, with its data, program and secrets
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
    /// Replace an existing store or application, and accept the choice of the backup, without asking
    #[arg(long)]
    yes: bool,
    /// The location, if the command has opened it before.
    #[arg(skip)]
    opened: Option<Opened>,
}

/// A location that has backups.
#[derive(Clone, Debug)]
struct Opened {
    location: Location,
    passphrase: Option<Passphrase>,
    /// Whether it has a cluster's backups, in `cluster` and `apps`.
    is_layout: bool,
}

impl Restore {
    /// Returns the restore of everything at `location`, after checking that the key opens a backup there.
    pub(in crate::cli) async fn checked(
        data: &Path,
        (location, passphrase_file): (OsString, Option<PathBuf>),
        at: Option<u64>,
        yes: bool,
    ) -> Result<Restore, Failure> {
        let mut restore = Restore {
            source: Source { location, passphrase_file },
            id: None,
            at,
            increments: false,
            app: None,
            into: None,
            stopped: false,
            allow_incomplete: false,
            yes,
            opened: None,
        };
        let opened = restore.open(data, &RestoreScope::All).await?;
        let listing = opened.repository().await?.list().await.map_err(failure)?;

        if opened.is_layout {
            layout::access(&opened.location, opened.passphrase.as_ref())?;
            let is_usable =
                |it: &Manifest| it.is_complete() && at.is_none_or(|ms| it.origin.created_ms <= ms);
            if !listing.backups.iter().any(is_usable) {
                let until = at.map_or_default(|ms| format!(" up to {}", utc(ms)));
                let location = &opened.location;
                return Err(Failure::not_found(format!(
                    "{location} has no complete backup{until}"
                )));
            }
        } else {
            stage::check_complete(stage::latest(&listing)?, &RestoreOptions::default())?;
        }
        restore.opened = Some(opened);
        Ok(restore)
    }

    async fn open(&self, data: &Path, scope: &RestoreScope) -> Result<Opened, Failure> {
        if let Some(opened) = &self.opened {
            return Ok(opened.clone());
        }
        let location = Location::parse(&self.source.location).map_err(failure)?;
        let is_layout = layout::applies(&location, self.id.as_deref()).await?;
        if self.at.is_some() && (!is_layout || matches!(scope, RestoreScope::Store { .. })) {
            return Err(Failure::usage(
                "--at restores everything or an application from the location of `backup enable`: \
                 choose this backup with --id",
            ));
        }

        let mut opened = Opened { location, passphrase: None, is_layout };
        let file = self.source.passphrase_file.as_deref();
        opened.passphrase = key::for_reading(data, &opened.place(), file).await?;
        if opened.repository().await?.ids().await.map_err(failure)?.is_empty() {
            return Err(Failure::not_found(format!("there is no backup at {}", opened.location)));
        }
        Ok(opened)
    }

    fn options(&self, scope: RestoreScope, min_revision: u64) -> RestoreOptions {
        let Restore { yes: overwrite, stopped, allow_incomplete, .. } = *self;
        RestoreOptions { scope, overwrite, stopped, allow_incomplete, min_revision }
    }
}

impl Opened {
    /// Returns the repository that has the stores and the registry.
    fn place(&self) -> Location {
        if self.is_layout { cluster_place(&self.location) } else { self.location.clone() }
    }

    async fn repository(&self) -> Result<Repository, Failure> {
        Repository::open(&self.place(), self.passphrase.clone()).await.map_err(failure)
    }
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

/// Lets the node restore the staged backup.
async fn apply(
    session: &mut Session,
    request: backup::Restore,
    mut progress: Progress,
) -> Result<RestoredDoc, Failure> {
    session.ask(request).await?;
    let mut result = None;
    while let Some(reply) = session.next().await? {
        match reply.take() {
            Some(RestoreReply::Progress(ProgressDoc { label, done, total })) => {
                progress.show(&label, done, Some(total));
            }
            Some(RestoreReply::Restored(restored)) => result = Some(restored),
            None => {}
        }
    }
    result.ok_or_else(ended)
}

pub(super) async fn run(
    data: &Path,
    store: Option<String>,
    args: Restore,
    output: &mut Output,
) -> Result<(), Failure> {
    let scope = scope(store, &args)?;
    let opened = args.open(data, &scope).await.map_err(|why| with_hint(why, &scope))?;
    let result = attempt(data, (&args, &opened), &scope, output).await;

    // An interrupted restore continues on its node, which need not be the one that has answered first.
    let node = result.as_ref().err().and_then(|it| it.detail.get(CONTINUES_ON)?.as_str());
    let Some((link, node)) = link::current().zip(node) else { return result };
    link.prefer(node);
    attempt(data, (&args, &opened), &scope, output).await
}

async fn attempt(
    data: &Path,
    (args, opened): (&Restore, &Opened),
    scope: &RestoreScope,
    output: &mut Output,
) -> Result<(), Failure> {
    if !opened.is_layout || matches!(scope, RestoreScope::Store { .. }) {
        return Box::pin(upload(data, (args, opened), scope, output)).await;
    }
    let request = RestoreCluster {
        from: layout::access(&opened.location, opened.passphrase.as_ref())?,
        selection: Selection { id: args.id.clone(), at_ms: args.at, is_confirmed: args.yes },
        options: args.options(scope.clone(), 0),
    };
    let RestoredDoc { todo, left_out, arrived } =
        layout::run(data, request, output.is_json()).await?;
    let arrived = arrived.ok_or_else(ended)?;
    report::print((&opened.location, scope), &arrived, (&todo, &left_out), output)
}

/// Reads one backup, and passes it to the node.
async fn upload(
    data: &Path,
    (args, opened): (&Restore, &Opened),
    scope: &RestoreScope,
    output: &mut Output,
) -> Result<(), Failure> {
    let (location, repository) = (opened.place(), opened.repository().await?);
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
    let mut options =
        args.options(scope.clone(), min_revision(&repository, &listing, scope).await?);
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
    let request = backup::Restore { file: stage::name_of(&staged), options };
    let RestoredDoc { todo, left_out, arrived } = apply(&mut session, request, progress).await?;
    left.extend(todo);
    let Some(mut arrived) = arrived else {
        return print::restored((&manifest, &location), scope, (&left, &left_out), output);
    };
    // The staged copy has an id of its own.
    arrived.backup_id = manifest.id;
    report::print((&location, scope), &arrived, (&left, &left_out), output)
}
