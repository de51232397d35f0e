//! The socket on which a program reports its readiness, as it would to systemd.

use std::fs::{self, DirBuilder, Permissions};
use std::future::pending;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use quorate_platform::socket::ShortPath;
use tokio::net::UnixDatagram;

use super::boot_ns;
use super::user::Account;

/// Maximum length of a Unix socket path, in bytes.
const MAX_PATH_BYTES: usize = 100;
const NAME: &str = "notify";

pub(super) struct Notify {
    /// The value of `NOTIFY_SOCKET`.
    pub(super) path: PathBuf,
    socket: UnixDatagram,
    /// Keeps `path` valid, if the real one is too long.
    _short_path: Option<ShortPath>,
    _directory: Option<UserDirectory>,
}

/// A directory outside the node's private one, which is removed when this is dropped.
struct UserDirectory(PathBuf);

impl Drop for UserDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Notify {
    /// Binds a socket that only the program's user may write to.
    pub(super) fn bind(account: Option<&Account>) -> io::Result<Notify> {
        let Some(account) = account else { return Notify::bind_here() };
        let directory = format!("/tmp/quorate-notify-{}-{}", std::process::id(), boot_ns());
        DirBuilder::new().mode(0o700).create(&directory)?;
        let directory = UserDirectory(directory.into());
        let path = directory.0.join(NAME);
        let socket = UnixDatagram::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        chown(&path, Some(account.uid), None)?;
        fs::set_permissions(&directory.0, Permissions::from_mode(0o711))?;
        Ok(Notify { path, socket, _short_path: None, _directory: Some(directory) })
    }

    fn bind_here() -> io::Result<Notify> {
        let _ = fs::remove_file(NAME);
        let socket = UnixDatagram::bind(NAME)?;
        let real = std::env::current_dir()?.join(NAME);
        let is_long = real.as_os_str().len() > MAX_PATH_BYTES;
        let short = is_long.then(|| ShortPath::to(Path::new("."))).transpose()?;
        let path = short.as_ref().map_or(real, |it| it.shared(NAME).into());
        Ok(Notify { path, socket, _short_path: short, _directory: None })
    }
}

/// Receives the program's next notification, and returns whether it reports readiness.
pub(super) async fn receive_ready(notify: Option<&Notify>) -> bool {
    let Some(notify) = notify else { return pending().await };
    let mut buffer = [0; 4_096];
    match notify.socket.recv(&mut buffer).await {
        Ok(length) => buffer[..length].split(|byte| *byte == b'\n').any(|line| line == b"READY=1"),
        Err(_) => pending().await,
    }
}
