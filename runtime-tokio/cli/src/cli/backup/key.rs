//! Finds the passphrase with which a command writes or reads a backup.
//!
//! A key that only the lost machines knew would make a backup useless. So one is generated only for a
//! person, who must type it back, and never for a script.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use quorate_backup::{Error, Location, Passphrase, RecoveryKey, Repository};
use quorate_control::backup::failure;
use quorate_control::client::prompt::{is_interactive, prompt};
use quorate_control::operations::backup::{Key, KeyDoc};
use quorate_control::operations::secret::prompt_for_value;
use quorate_control::protocol::{Failure, OUTDATED};
use quorate_control::session::Session;
use tokio::task::spawn_blocking;

use crate::cli::input;

/// The environment variable that holds the passphrase itself.
const PASSPHRASE: &str = "QUORATE_BACKUP_PASSPHRASE";
const MAX_PASSPHRASE_FILE_BYTES: u64 = 8 << 10;

/// Reads the passphrase from `file`, or else from the environment.
pub(in crate::cli) fn passphrase(file: Option<&Path>) -> Result<Option<Passphrase>, Failure> {
    let (text, from) = match (file, std::env::var_os(PASSPHRASE)) {
        (Some(file), _) => {
            (input::read_secret(file, MAX_PASSPHRASE_FILE_BYTES)?, file.display().to_string())
        }
        (None, Some(text)) => (text.as_bytes().to_vec(), PASSPHRASE.to_owned()),
        (None, None) => return Ok(None),
    };
    Passphrase::new(&text).map(Some).map_err(|error| Failure::usage(format!("{from}: {error}")))
}

/// What a location holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holds {
    Nothing,
    Plain,
    Encrypted,
}

async fn examine(location: &Location) -> Result<Holds, Failure> {
    let listed = async { Repository::open(location, None).await?.list().await };
    match listed.await {
        Ok(listing) if listing.backups.is_empty() => Ok(Holds::Nothing),
        Ok(_) => Ok(Holds::Plain),
        Err(Error::Passphrase(_)) => Ok(Holds::Encrypted),
        // The command decides about a file that is missing, damaged or something else.
        Err(_) if matches!(location, Location::File(_)) => Ok(Holds::Nothing),
        Err(error) => Err(failure(error)),
    }
}

/// Returns the passphrase with which to read `location`: the one in `file` or the environment, the
/// one that the node at `data` has, or the one that the user types.
pub(in crate::cli) async fn for_reading(
    data: &Path,
    location: &Location,
    file: Option<&Path>,
) -> Result<Option<Passphrase>, Failure> {
    let given = passphrase(file)?;
    if given.is_some() || opens(location, None).await? {
        return Ok(given);
    }
    // Reading needs no node.
    let known = ask_node(data, location).await.unwrap_or_default();
    unlock(location, passphrase_of(known)?).await.map(Some)
}

/// Returns the passphrase for a new backup at `location`. There is none only where earlier backups
/// or the node's schedule have none, and the cluster has no key.
pub(super) async fn for_writing(
    data: &Path,
    location: &Location,
) -> Result<Option<Passphrase>, Failure> {
    let known = ask_node(data, location).await?;
    let is_scheduled = known.is_scheduled;
    match (examine(location).await?, passphrase_of(known)?) {
        (Holds::Encrypted, known) => unlock(location, known).await.map(Some),
        (Holds::Nothing, Some(known)) => Ok(Some(known)),
        (Holds::Nothing, None) if !is_scheduled => generate().await.map(Some),
        (Holds::Nothing | Holds::Plain, None) => Ok(None),
        (Holds::Plain, Some(_)) => Err(Failure::refused(format!(
            "{location} has backups that are not encrypted, and this cluster's are: choose a new \
             location. The old backups can still be restored"
        ))),
    }
}

async fn ask_node(data: &Path, location: &Location) -> Result<KeyDoc, Failure> {
    let mut session = Session::open(data, true).await?;
    match session.call(Key { location: location.to_string() }).await {
        // A node of 0.3.0 has no recovery key.
        Err(why) if why.detail.contains_key(OUTDATED) => Ok(KeyDoc::default()),
        answer => answer,
    }
}

fn passphrase_of(known: KeyDoc) -> Result<Option<Passphrase>, Failure> {
    known.passphrase.map(|it| Passphrase::new(&it.0)).transpose().map_err(failure)
}

/// Returns whether `passphrase` is that of the latest intact backup, if there is one.
async fn opens(location: &Location, passphrase: Option<&Passphrase>) -> Result<bool, Failure> {
    let repository = Repository::open(location, passphrase.cloned()).await.map_err(failure)?;
    for id in repository.ids().await.map_err(failure)?.iter().rev() {
        match repository.manifest(id).await {
            Err(Error::Damaged(_) | Error::NotFound(_)) => {}
            Err(Error::Passphrase(_)) => return Ok(false),
            // The command reports any other failure.
            _ => break,
        }
    }
    Ok(true)
}

/// Returns `known` if it opens the encrypted `location`, and otherwise asks.
async fn unlock(location: &Location, known: Option<Passphrase>) -> Result<Passphrase, Failure> {
    if let Some(known) = known
        && opens(location, Some(&known)).await?
    {
        return Ok(known);
    }
    if !is_interactive() {
        return Err(Failure::refused(format!(
            "{location} is encrypted: give its recovery key or passphrase with --passphrase-file FILE, \
             or in QUORATE_BACKUP_PASSPHRASE"
        )));
    }

    let typed =
        spawn_blocking(|| prompt_for_value("the backup's recovery key or passphrase")).await;
    let typed = typed.map_err(std::io::Error::other).flatten();
    let typed = typed.map_err(|error| Failure::failed(format!("cannot read the key: {error}")))?;
    Passphrase::new(&typed).map_err(failure)
}

async fn generate() -> Result<Passphrase, Failure> {
    if !is_interactive() {
        return Err(Failure::refused(
            "a backup is encrypted, and this cluster has no recovery key: run `quorate backup enable \
             LOCATION` once, or give a passphrase that you keep elsewhere with --passphrase-file FILE \
             or in QUORATE_BACKUP_PASSPHRASE",
        ));
    }

    let key = RecoveryKey::generate();
    let question = format!(
        "Only this recovery key can open the backup, and it is not shown again:\n\n    {}\n\n\
         Store it away from these machines, such as in a password manager. Enter it to continue:",
        key.expose()
    );
    let typed = spawn_blocking(move || prompt(&question)).await.ok().flatten();
    match typed.and_then(|it| it.parse::<RecoveryKey>().ok()) {
        Some(typed) if typed == key => Ok(key.passphrase()),
        _ => Err(Failure::refused("that is not the key, so no backup was made")),
    }
}
