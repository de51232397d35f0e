//! The on-disk list of this mirror's tokens. It is a separate file next to the control plane's
//! record log, because older versions do not know about it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_mirror::Command;
use quorate_mirror::tokens::{MAX_TOKENS, Tokens};
use tokio::sync::Mutex;

use super::host::MirrorDelegate;
use crate::disk::files;
use crate::host::handle::{Handle, Stopped};

const FILE: &str = "tokens";

/// Why the token list could not be changed.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The list is full. See [`MAX_TOKENS`].
    #[error("the token list is full: the limit is {MAX_TOKENS}")]
    TooMany,
    /// A file system operation failed.
    #[error("{path}: {error}")]
    Io {
        /// Path of the token list.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The mirror's control plane has stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// The token list and the path of its file.
#[derive(Debug)]
pub(super) struct TokenList {
    path: PathBuf,
    tokens: Mutex<Tokens>,
}

impl TokenList {
    /// Loads the token list from the control plane's directory.
    pub(super) fn open(dir: &Path) -> io::Result<TokenList> {
        let path = dir.join(FILE);
        let tokens = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Tokens::default(),
            read => postcard::from_bytes(&read?).map_err(|_| {
                let message = "the token list is corrupt; if it is removed, revoked tokens become valid again";
                io::Error::new(io::ErrorKind::InvalidData, format!("{}: {message}", path.display()))
            })?,
        };
        Ok(TokenList { path, tokens: Mutex::new(tokens) })
    }

    pub(super) async fn get(&self) -> Tokens {
        self.tokens.lock().await.clone()
    }

    /// Applies `change`, persists the list, and then sends it to the control plane. `change`
    /// returns false if the list is full.
    pub(super) async fn change(
        &self,
        accounting: &Handle<MirrorDelegate>,
        change: impl FnOnce(&mut Tokens) -> bool,
    ) -> Result<(), TokenError> {
        let mut tokens = self.tokens.lock().await;
        let mut changed = tokens.clone();
        if !change(&mut changed) {
            return Err(TokenError::TooMany);
        }
        let bytes = |_: &fs::File| postcard::to_vec(&changed).map_err(io::Error::other);
        files::replace(&self.path, bytes)
            .map_err(|error| TokenError::Io { path: self.path.clone(), error })?;
        tokens.clone_from(&changed);
        Ok(accounting.command(Command::Tokens(changed)).await?)
    }
}
