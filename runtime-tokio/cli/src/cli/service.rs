//! Notifies the service manager, if there is one, of startup progress, readiness and shutdown
//! (`sd_notify(3)`).

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use quorate_platform::socket::abstract_address;
use tracing::debug;

/// How far each progress notification extends the service manager's timeout, while the node reads its
/// record log or stops its applications.
pub(super) const EXTENSION: Duration = Duration::from_secs(60);

/// Returns whether this process runs under a service manager, in which case SIGHUP cannot come from
/// a terminal.
pub(super) fn is_managed() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty())
}

/// Reports how much of the record log has been read, and extends the startup timeout.
pub(super) fn starting(percent: u64) {
    notify(&format!(
        "EXTEND_TIMEOUT_USEC={}\nSTATUS=starting: {percent} % of the log is read",
        EXTENSION.as_micros()
    ));
}

/// Reports that the node is ready.
pub(super) fn ready() {
    notify("READY=1\nSTATUS=serving");
}

/// Reports that the node is shutting down gracefully.
pub(super) fn stopping() {
    notify("STOPPING=1\nSTATUS=stopping");
}

/// Reports what the shutdown is waiting for, and extends its timeout.
pub(super) fn still_stopping(status: &str) {
    let status = status.replace('\n', " ");
    notify(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS=stopping: {status}", EXTENSION.as_micros()));
}

fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return;
    };
    // The node works without the notification, and the service manager reports a missing one
    // itself.
    if let Err(error) = send(&socket, state) {
        debug!(%error, "cannot notify the service manager");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => abstract_address(name)?,
        path => SocketAddr::from_pathname(OsStr::from_bytes(path))?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}
