//! The credentials of the node's owner. Each is had by reading the data directory, or through the
//! control socket.
//!
//! - The **owner's token**, in `owner.token`, lasts until it is replaced or the node gets a new key.
//! - The **listener's token**, in `http.headers` with the listener's URL, is what clients find by
//!   themselves. It is valid only while this process has that address, so it is worthless to
//!   the next process on that port.
//! - A **sign-in code** is exchanged for a token once, so a link that has been used is no secret.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::hash::Hash;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::disk::damage::clear_obstacle;
use quorate_runtime_tokio::disk::reserve::rescue;
use quorate_runtime_tokio::host::secret;
use tracing::warn;

use crate::protocol::Failure;

/// The prefix of both tokens.
pub(crate) const MARK: &str = "qro_";
const TOKEN_FILE: &str = "owner.token";
const HEADERS_FILE: &str = "http.headers";
const NONCE_DIGITS: usize = 16;
const CODE_DIGITS: usize = 32;
/// Long enough to come back to a node that `cargo run` first had to compile.
const CODE_LIFETIME: Duration = Duration::from_secs(3_600);
/// Maximum number of unused sign-in codes. A further one replaces the oldest.
const MAX_CODES: usize = 64;

/// The owner's credentials on a running node. Clones share them.
#[derive(Clone)]
pub struct Owner {
    node: Node,
    data: PathBuf,
    state: Arc<Mutex<State>>,
}

struct State {
    /// With the node's key, it determines the owner's token.
    nonce: String,
    listener: Option<Listener>,
    is_stopping: bool,
    codes: VecDeque<Code>,
}

struct Listener {
    url: String,
    token: String,
}

struct Code {
    hash: Hash,
    token: String,
    created: Instant,
}

/// Omits the secrets.
impl std::fmt::Debug for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Owner").finish_non_exhaustive()
    }
}

impl Owner {
    /// Reads the owner's token from `data`. Replaces one that is missing, damaged, made for a former
    /// key, or open to other users.
    #[must_use]
    pub fn open(node: Node, data: &Path) -> Owner {
        let stored = read_private(&data.join(TOKEN_FILE)).unwrap_or_default();
        let nonce = stored.get(MARK.len()..MARK.len() + NONCE_DIGITS);
        let nonce = nonce.filter(|nonce| token_of(&node, nonce) == stored);
        let nonce = nonce.map_or_else(|| random(NONCE_DIGITS), str::to_owned);
        let state = State { nonce, listener: None, is_stopping: false, codes: VecDeque::new() };
        let owner = Owner { node, data: data.to_owned(), state: Arc::new(Mutex::new(state)) };

        // Other nodes depend on this one, so a full disk must not keep it from starting.
        if let Err(failure) = owner.token() {
            warn!(%failure, "cannot save the owner's token");
        }
        owner
    }

    /// Returns the owner's token, once its file has it.
    pub(crate) fn token(&self) -> Result<String, Failure> {
        let state = self.state();
        let (token, path) = (token_of(&self.node, &state.nonce), self.data.join(TOKEN_FILE));
        if read_private(&path).as_ref() != Some(&token) {
            // A replaced token must not return after a power failure.
            write_private(&path, &token)
                .and_then(|file| file.sync_all())
                .and_then(|()| File::open(&self.data)?.sync_all())
                .map_err(|error| cannot_write(&path, &error))?;
        }
        Ok(token)
    }

    /// Invalidates both tokens and all codes, and returns the owner's new token.
    pub(crate) fn replace(&self) -> Result<String, Failure> {
        let url = {
            let mut state = self.state();
            state.nonce = random(NONCE_DIGITS);
            state.codes.clear();
            state.listener.as_ref().map(|listener| listener.url.clone())
        };
        let published = url.map_or(Ok(()), |url| self.listen(url));
        let token = self.token()?;
        published.map(|()| token)
    }

    /// Creates the listener's token, and saves it for clients. The listener must be bound to `url`.
    pub fn listen(&self, url: String) -> Result<(), Failure> {
        let token = format!("{MARK}{}", Hash(secret()));
        let headers = format!("Authorization: Bearer {token}\nQuorate-Url: {url}");
        let mut state = self.state();
        state.listener = Some(Listener { url, token });
        let path = self.data.join(HEADERS_FILE);
        write_private(&path, &headers).map(drop).map_err(|error| cannot_write(&path, &error))
    }

    /// Admits no further request as the owner's. Call it before the listener gives up its address.
    pub fn stop(&self) {
        self.state().is_stopping = true;
    }

    /// Checks the token of a new request, and returns its hash for [`revalidate`](Self::revalidate).
    pub(crate) fn check(&self, presented: &str) -> Result<Hash, Failure> {
        if self.state().is_stopping {
            return Err(Failure::unreachable("the node is stopping"));
        }
        let hash = Hash::of(presented.as_bytes());
        self.revalidate(hash).map(|()| hash)
    }

    /// Checks that a token with this hash is current. The time to compare hashes reveals no token.
    pub(crate) fn revalidate(&self, hash: Hash) -> Result<(), Failure> {
        let state = self.state();
        let matches = |token: &str| Hash::of(token.as_bytes()) == hash;
        if state.listener.as_ref().is_some_and(|listener| matches(&listener.token))
            || matches(&token_of(&self.node, &state.nonce))
        {
            return Ok(());
        }
        Err(Failure::refused(
            "the owner's token is outdated, or is another node's: `quorate token owner` prints the \
             current one, and `quorate console` signs a browser in",
        ))
    }

    /// Returns the listener's URL, and a code for `token` or else for the listener's token.
    pub fn create_code(&self, token: Option<String>) -> Result<(String, String), Failure> {
        let mut state = self.state();
        let Some(listener) = &state.listener else {
            let message =
                "this node serves no HTTP, and so no console: start it with `--http ADDR`";
            return Err(Failure::refused(message));
        };
        let (url, token) = (listener.url.clone(), token.unwrap_or_else(|| listener.token.clone()));

        if state.codes.len() == MAX_CODES {
            state.codes.pop_front();
        }
        let code = random(CODE_DIGITS);
        let hash = Hash::of(code.as_bytes());
        state.codes.push_back(Code { hash, token, created: Instant::now() });
        Ok((url, code))
    }

    /// Uses up a code, and returns its token.
    #[must_use]
    pub fn redeem(&self, code: &str) -> Option<String> {
        let (mut state, hash) = (self.state(), Hash::of(code.as_bytes()));
        let at = state.codes.iter().position(|it| it.hash == hash)?;
        let Code { token, created, .. } = state.codes.remove(at)?;
        (created.elapsed() < CODE_LIFETIME).then_some(token)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the link that signs a browser in at `url`. A browser sends no fragment to a server or a proxy.
#[must_use]
pub fn sign_in_link(url: &str, code: &str) -> String {
    format!("{url}/console/#code={code}")
}

/// The token depends on the key, so that replacing a stolen disk's key also ends its token.
fn token_of(node: &Node, nonce: &str) -> String {
    let derived = node.identity().newest().derive("quorate owner token", nonce.as_bytes());
    format!("{MARK}{nonce}{}", Hash(derived))
}

fn random(digits: usize) -> String {
    Hash(secret()).to_string()[..digits].to_owned()
}

/// Returns a file's text, unless other users have access to it.
fn read_private(path: &Path) -> Option<String> {
    const OF_OTHERS: u32 = 0o077;
    let found = fs::metadata(path).ok()?;
    if !found.is_file() || found.mode() & OF_OTHERS != 0 {
        return None;
    }
    Some(fs::read_to_string(path).ok()?.trim_end().to_owned())
}

/// Writes a new file, because another user may have the former one open.
fn write_private(path: &Path, text: &str) -> io::Result<File> {
    clear_obstacle(path)?;
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let line = format!("{text}\n").into_bytes();
    let created = File::options().write(true).create_new(true).mode(0o600).open(path);
    created
        .and_then(|mut file| file.write_all(&line).map(|()| file))
        .or_else(|error| rescue(path, error, |_| Ok(line)).and_then(|()| File::open(path)))
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::storage(format!("cannot write {}: {error}", path.display()))
}
