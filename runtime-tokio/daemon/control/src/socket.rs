//! The location of the control socket, and a workaround for the length limit on socket paths.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_platform::socket::ShortPath;
use quorate_runtime_tokio::disk::reserve::{Purpose, retry};
use tokio::net::{UnixListener, UnixStream};

const SOCKET_FILE: &str = "control.sock";

/// Maximum length of a Unix socket path on all supported systems, in bytes, excluding the
/// terminating NUL.
const MAX_PATH_BYTES: usize = 103;

/// Binds the control socket in the data directory `data`. The caller holds the directory's lock, so
/// an existing socket was left by a dead process and is replaced.
pub fn listen(data: &Path) -> io::Result<UnixListener> {
    let path = data.join(SOCKET_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let bind = || with_short_path(data, |path| UnixListener::bind(path));
    let listener = retry(&path, Purpose::Store, bind)?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Removes the control socket. The caller must still hold the directory's lock, so that the socket
/// is its own.
pub(super) fn remove(data: &Path) {
    if let Err(error) = fs::remove_file(data.join(SOCKET_FILE)) {
        tracing::debug!(%error, "cannot remove the control socket");
    }
}

/// Connects to the node running on `data`. Returns `None` if no node is running.
pub fn connect(data: &Path) -> io::Result<Option<UnixStream>> {
    let stream = with_short_path(data, std::os::unix::net::UnixStream::connect);
    match stream {
        Ok(stream) => {
            stream.set_nonblocking(true)?;
            UnixStream::from_std(stream).map(Some)
        }
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::ConnectionRefused => Ok(None),
            _ => Err(error),
        },
    }
}

/// Calls `act` with a path to the socket that fits the length limit.
fn with_short_path<T>(data: &Path, act: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = data.join(SOCKET_FILE);
    if path.as_os_str().len() <= MAX_PATH_BYTES {
        return act(path);
    }
    let short = ShortPath::to(data)?;
    if !Path::new(&short.own("")).exists() {
        let message = format!(
            "the path {} is too long for a socket on this system ({MAX_PATH_BYTES} bytes): use a \
             data directory with a shorter path",
            path.display()
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    act(short.own(SOCKET_FILE).into())
}
