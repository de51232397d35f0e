//! `quorate rollout keys`: creates and reads a maintainer's key file.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_core::quorum::nostr::SecretKey;
use quorate_runtime_tokio::rollout::keys::{self, KeyError, npub};

use super::args::{KeyFile, KeysCommand};
use crate::cli::input::{path_of, unreadable};
use crate::cli::output::{Output, note};
use crate::cli::own_files;
use quorate_control::protocol::Failure;

/// The default name of a maintainer's key file in the data directory.
const KEY_FILE: &str = "maintainer.nsec";

/// Runs `quorate rollout keys`.
pub(super) fn keys(data: &Path, command: KeysCommand, output: &mut Output) -> Result<(), Failure> {
    let (path, key) = match command {
        KeysCommand::New(file) => {
            let path = key_file(data, &file);
            if path == Path::new("-") {
                let message = "a new key cannot be written to standard output: specify a file, which only you will be able to read";
                return Err(Failure::usage(message));
            }
            if !path.ends_with(KEY_FILE) {
                own_files::refuse(&path)?;
            }
            let folder = path.parent().unwrap_or(Path::new("."));
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
            made.map_err(|error| unreadable(folder, &error))?;
            let key = keys::create(&path).map_err(|error| key_failure(&error))?;
            note(&format!(
                "created a key in {}: anyone who can read that file can sign releases",
                path.display()
            ));
            (path, key)
        }
        KeysCommand::Show(file) => {
            let path = key_file(data, &file);
            let key = read_key(&path)?;
            (path, key)
        }
    };
    let public = key.public();
    let text = if output.is_json() {
        let document = serde_json::json!({
            "npub": npub(&public),
            "hex": public.to_string(),
            "file": path.display().to_string(),
        });
        document.to_string()
    } else {
        npub(&public)
    };
    output.raw(format!("{text}\n").as_bytes())
}

pub(super) fn key_file(data: &Path, file: &KeyFile) -> PathBuf {
    file.key.clone().unwrap_or_else(|| data.join(KEY_FILE))
}

pub(super) fn read_key(path: &Path) -> Result<SecretKey, Failure> {
    let path = path_of(path);
    if !path.exists() {
        let message =
            format!("no key in {}: create one with `quorate rollout keys new`", path.display());
        return Err(Failure::not_found(message));
    }
    keys::read(path).map_err(|error| key_failure(&error))
}

pub(super) fn key_failure(error: &KeyError) -> Failure {
    Failure::refused(error.to_string())
}
