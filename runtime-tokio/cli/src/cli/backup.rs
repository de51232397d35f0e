//! `quorate backup`. The command reads and writes the backup location itself, so the node needs no access to it.

pub(super) mod key;
mod print;
mod progress;
pub(super) mod restore;
pub(super) mod snapshot;

use std::ffi::OsString;
use std::fs;
use std::num::NonZeroUsize;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use nix::sys::signal::Signal;
use quorate_backup::{Error, Location, Passphrase, Repository, Retention, Writer};
use quorate_runtime_tokio::rollout::settings::parse_duration;

use super::output::Output;
use super::signals::{listen_unless_ignored, next};
pub(super) use key::passphrase;
use progress::Progress;
use quorate_control::backup::save::Saver;
use quorate_control::backup::wanted::{Scope, Wanted};
use quorate_control::backup::{failure, increments};
use quorate_control::declaration::Request;
use quorate_control::operations::backup::{
    Export, ExportAll, ExportWithSecrets, Record, Run, Status, report,
};
use quorate_control::protocol::{Failure, OUTDATED};
use quorate_control::session::Session;

const LOCATIONS: &str = "\
LOCATION is a file (one backup), a folder (many, incremental), or s3://BUCKET/PREFIX (like a \
folder). A new path is a file if its name has an extension. S3 is configured by AWS_ACCESS_KEY_ID, \
AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL, or by AWS_PROFILE.";

#[derive(Clone, Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Make an encrypted backup of the stores, the registry, and the applications with their data, secrets and built images
    #[command(after_help = LOCATIONS)]
    Create {
        /// Where to write the backup; if omitted, the node runs its scheduled backup now
        location: Option<OsString>,
        /// Encrypt with the passphrase in this file [default: QUORATE_BACKUP_PASSPHRASE, the cluster's recovery key, or a new key]
        #[arg(long, value_name = "FILE", requires = "location")]
        passphrase_file: Option<PathBuf>,
        /// Afterwards, delete this node's older manual backups at the location: keep a number of
        /// them (14) or those up to an age (30d)
        #[arg(long, value_name = "N|AGE", value_parser = retention, requires = "location")]
        keep: Option<Retention>,
        /// Write everything again instead of reusing stored data; this also repairs earlier backups that share it
        #[arg(long, requires = "location")]
        full: bool,
    },
    /// List the backups at a location
    #[command(after_help = LOCATIONS)]
    List(Source),
    /// Read a backup completely and check every checksum; needs no node
    #[command(after_help = LOCATIONS)]
    Verify {
        #[command(flatten)]
        source: Source,
        /// Only this backup, by its id or number [default: all]
        #[arg(long)]
        id: Option<String>,
    },
    /// Restore everything into an empty cluster or node; or one store (--store) or application (--app) into any
    #[command(after_help = LOCATIONS)]
    Restore(restore::Restore),
    /// Delete one backup from a folder or bucket
    Delete {
        #[command(flatten)]
        source: Source,
        /// The backup's id or number
        #[arg(long)]
        id: String,
    },
}

#[derive(Args, Clone, Debug)]
pub(super) struct Source {
    /// A file, a folder, or s3://BUCKET/PREFIX
    location: OsString,
    /// The file with the backup's recovery key or passphrase [default: QUORATE_BACKUP_PASSPHRASE, the cluster's key, or a prompt]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// Parses a number of backups, or an age.
pub(super) fn retention(text: &str) -> Result<Retention, Failure> {
    let expected = "expected a number of backups (at least 1) such as 14, or an age such as 30d";
    match text.parse::<usize>() {
        Ok(count) => {
            NonZeroUsize::new(count).map(Retention::Count).ok_or_else(|| Failure::usage(expected))
        }
        Err(_) => parse_duration(text)
            .map(Retention::Age)
            .map_err(|why| Failure::usage(format!("{expected}, but {why}"))),
    }
}

impl Source {
    async fn open(&self, data: &Path) -> Result<(Location, Repository), Failure> {
        let location = Location::parse(&self.location).map_err(failure)?;
        let passphrase = key::for_reading(data, &location, self.passphrase_file.as_deref()).await?;
        let repository = Repository::open(&location, passphrase).await.map_err(failure)?;
        if repository.ids().await.map_err(failure)?.is_empty() {
            return Err(Failure::not_found(match restore::is_layout(&location).await? {
                true => format!(
                    "{location} has a cluster's backups: append `cluster` or `apps/NAME` to that path"
                ),
                false => format!("there is no backup at {location}"),
            }));
        }
        Ok((location, repository))
    }
}

/// Runs the command. `store` is the global `--store`.
pub(super) async fn run(
    data: &Path,
    store: Option<String>,
    command: BackupCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    if store.is_some() && !matches!(command, BackupCommand::Restore(_)) {
        return Err(Failure::usage("a backup contains all stores: omit --store"));
    }
    // Handle the signals and return normally, so that temporary files are removed.
    let signal =
        |signal| listen_unless_ignored(signal).map_err(|error| Failure::failed(error.to_string()));
    let (mut interrupt, mut terminate) = (signal(Signal::SIGINT)?, signal(Signal::SIGTERM)?);
    let interrupted = match command {
        BackupCommand::Restore(_) => {
            "interrupted: run the same command again to finish the restore"
        }
        _ => "interrupted; no earlier backup was damaged",
    };
    let work = async {
        match command {
            BackupCommand::Create { location: None, .. } => create_scheduled(data, output).await,
            BackupCommand::Create { location: Some(location), passphrase_file, keep, full } => {
                let location = Location::parse(&location).map_err(failure)?;
                create(
                    data,
                    &location,
                    passphrase(passphrase_file.as_deref())?,
                    (keep, full),
                    output,
                )
                .await
            }
            BackupCommand::List(source) => {
                let (_, repository) = source.open(data).await?;
                let listing = repository.list().await.map_err(failure)?;
                print::listing(
                    &increments::describe(&repository, &listing).await?,
                    &listing,
                    output,
                )
            }
            BackupCommand::Verify { source, id } => {
                verify(&source.open(data).await?.1, id, output).await
            }
            BackupCommand::Restore(args) => restore::run(data, store, args, output).await,
            BackupCommand::Delete { source, id } => {
                let (_, repository) = source.open(data).await?;
                let id = repository.resolve(&id).await.map_err(failure)?;
                // A wrong passphrase must fail before anything is deleted.
                repository.list().await.map_err(failure)?;
                print::deleted(&repository.delete(vec![id]).await.map_err(failure)?, output)
            }
        }
    };
    tokio::select! {
        done = Box::pin(work) => return done,
        () = next(&mut interrupt) => {}
        () = next(&mut terminate) => {}
    }
    Err(Failure::failed(interrupted))
}

async fn ask(data: &Path, request: impl Into<Request>) -> Result<Session, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    session.ask(request).await?;
    Ok(session)
}

/// Refuses a location among a data directory's own files.
pub(super) fn check_location(location: &Location) -> Result<(), Failure> {
    match location {
        Location::File(path) | Location::Folder(path) => super::own_files::refuse(path),
        _ => Ok(()),
    }
}

async fn create(
    data: &Path,
    location: &Location,
    passphrase: Option<Passphrase>,
    (keep, full): (Option<Retention>, bool),
    output: &mut Output,
) -> Result<(), Failure> {
    if keep.is_some() && matches!(location, Location::File(_)) {
        return Err(Failure::usage("a file holds one backup: --keep needs a folder or a bucket"));
    }
    check_location(location)?;
    let mut session = Session::open_soon(data, true).await?;
    act_as_scheduler(data, location, &mut session).await?;
    let passphrase = match passphrase {
        None => key::for_writing(data, location).await?,
        given => given,
    };

    let writer = Writer::create(location, passphrase, full).await;
    let mut saver = Saver::new(writer.map_err(failure)?);
    let Wanted { is_encrypted, known, .. } = saver.wanted(Scope::Everything).await;
    let mut progress = Progress::new(output.is_json());
    let export = ExportAll { is_encrypted, known }.into();
    match receive(&mut session, export, &mut saver, &mut progress).await {
        // The backup that precedes an upgrade may be made with the new command.
        Err(why) if why.detail.contains_key(OUTDATED) => {
            saver.note("a node of 0.3.0 does not back up the images that were built");
            let export = if is_encrypted { ExportWithSecrets.into() } else { Export.into() };
            session = Session::open(data, true).await?;
            receive(&mut session, export, &mut saver, &mut progress).await?;
        }
        received => received?,
    }

    let created = saver.finish(false, keep).await?;
    drop(progress);
    if created.backup.complete {
        let record = Record((&created).into());
        // Best effort: the backup exists even if the node fails to record it.
        if session.ask(record).await.is_ok() {
            let _ = session.next().await;
        }
    }
    report(created, output)
}

async fn receive(
    session: &mut Session,
    export: Request,
    saver: &mut Saver,
    progress: &mut Progress,
) -> Result<(), Failure> {
    session.ask(export).await?;
    while let Some(reply) = session.next().await? {
        saver.take(reply).await?;
        let (label, done, total) = saver.progress();
        progress.show(label, done, total);
    }
    Ok(())
}

/// Switches from root to the node's user if `location` is the folder of its schedule, or can become it.
/// The schedule could not read root's files.
async fn act_as_scheduler(
    data: &Path,
    location: &Location,
    session: &mut Session,
) -> Result<(), Failure> {
    let Location::Folder(folder) = location else { return Ok(()) };
    let owner = |path: &Path| path.metadata().ok().map(|it| it.uid());
    let user = owner(data);
    let is_users = |mut entries: fs::ReadDir| {
        entries.all(|entry| {
            entry.is_ok_and(|it| it.file_name() == "lost+found" || owner(&it.path()) == user)
        })
    };
    // A new folder gets the owner of its nearest existing ancestor.
    let absolute = std::path::absolute(folder).unwrap_or_default();
    if absolute.ancestors().find_map(owner) == user
        && (!folder.exists() || folder.read_dir().is_ok_and(is_users))
    {
        return quorate_control::session::act_as_owner(data);
    }
    if session.call(Status).await?.location == Some(location.to_string()) {
        quorate_control::session::act_as_owner(data)?;
    }
    Ok(())
}

async fn create_scheduled(data: &Path, output: &mut Output) -> Result<(), Failure> {
    report(Session::open_soon(data, true).await?.call(Run).await?, output)
}

async fn verify(
    repository: &Repository,
    id: Option<String>,
    output: &mut Output,
) -> Result<(), Failure> {
    let is_all = id.is_none();
    let mut ids = match id {
        Some(id) => vec![repository.resolve(&id).await.map_err(failure)?],
        None => repository.ids().await.map_err(failure)?,
    };
    let (mut verifier, mut damaged) = (repository.verifier(), 0);
    let mut next = 0;
    while let Some(id) = &ids.get(next).cloned() {
        next += 1;
        let (mut progress, label) = (Progress::new(output.is_json()), format!("verifying {id}"));
        let verified =
            verifier.verify(id, |done, total| progress.show(&label, done, Some(total))).await;
        drop(progress);
        match verified {
            Ok(manifest) => print::verified(id, Ok(&manifest), output)?,
            Err(Error::Damaged(why)) => {
                damaged += 1;
                print::verified(id, Err(&why), output)?;
            }
            // Retention has deleted it meanwhile, so verify the backups that replaced it.
            Err(Error::NotFound(_)) if is_all => {
                let mut newer = repository.ids().await.map_err(failure)?;
                newer.retain(|id| !ids.contains(id));
                ids.extend(newer);
            }
            Err(error) => return Err(failure(error)),
        }
    }
    if damaged == 0 {
        return Ok(());
    }
    let message = format!(
        "{damaged} of {} backups are damaged. Make a new one with `quorate backup create --full` or \
         `quorate app snapshot create`, which may also repair these. Verify again, and remove each one \
         that is still damaged with `quorate backup delete LOCATION --id ID`",
        ids.len()
    );
    Err(Failure::storage(message))
}
