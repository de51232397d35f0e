//! The socket on which a program reports its readiness, as it would to systemd.

use std::fs::{self, DirBuilder, Permissions};
use std::future::pending;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use quorate_platform::is_portable;
use quorate_platform::socket::ShortPath;
use tokio::net::UnixDatagram;
use tokio::sync::Mutex;

use super::user::Account;
use super::{WatchdogEvent, boot_ns};
use crate::backend::saving::SAVING;
use crate::backend::stack::SNAPSHOT;

/// Maximum length of a Unix socket path, in bytes.
const MAX_PATH_BYTES: usize = 100;
const NAME: &str = "notify";
/// Maximum size of a notification, in bytes. The largest describes a stack's containers.
const MAX_MESSAGE_BYTES: usize = 192 << 10;

pub(super) struct Notify {
    /// The value of `NOTIFY_SOCKET`.
    pub(super) path: PathBuf,
    socket: UnixDatagram,
    buffer: Mutex<Vec<u8>>,
    /// Whether every user can write to it.
    is_open: bool,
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
    /// Binds a socket for the program's user. With `may_change_user`, a program that starts as root can
    /// also report after it has become any other user.
    pub(super) fn bind(account: Option<&Account>, may_change_user: bool) -> io::Result<Notify> {
        let is_open = account.is_none() && may_change_user && geteuid().is_root() && !is_portable();
        if account.is_none() && !is_open {
            return Notify::bind_here();
        }
        let directory = format!("/tmp/quorate-notify-{}-{}", std::process::id(), boot_ns());
        DirBuilder::new().mode(0o700).create(&directory)?;
        let directory = UserDirectory(directory.into());
        let path = directory.0.join(NAME);
        let socket = UnixDatagram::bind(&path)?;
        if is_open {
            senders::report(&socket)?;
        }
        fs::set_permissions(&path, Permissions::from_mode(if is_open { 0o666 } else { 0o600 }))?;
        chown(&path, account.map(|it| it.uid), None)?;
        fs::set_permissions(&directory.0, Permissions::from_mode(0o711))?;
        let buffer = Mutex::new(vec![0; MAX_MESSAGE_BYTES]);
        Ok(Notify { path, socket, buffer, is_open, _short_path: None, _directory: Some(directory) })
    }

    fn bind_here() -> io::Result<Notify> {
        let _ = fs::remove_file(NAME);
        let socket = UnixDatagram::bind(NAME)?;
        let real = std::env::current_dir()?.join(NAME);
        let is_long = real.as_os_str().len() > MAX_PATH_BYTES;
        let short = is_long.then(|| ShortPath::to(Path::new("."))).transpose()?;
        let path = short.as_ref().map_or(real, |it| it.shared(NAME).into());
        let buffer = Mutex::new(vec![0; MAX_MESSAGE_BYTES]);
        Ok(Notify { path, socket, buffer, is_open: false, _short_path: short, _directory: None })
    }
}

/// Receives the program's next notification, and returns the event for the node.
pub(super) async fn receive(notify: Option<&Notify>) -> Option<WatchdogEvent> {
    let Some(notify) = notify else { return pending().await };
    let mut buffer = notify.buffer.lock().await;
    let received = match notify.is_open {
        true => senders::receive_own(&notify.socket, &mut buffer).await,
        false => notify.socket.recv(&mut buffer).await,
    };
    let Ok(length) = received else { return pending().await };
    let message = &buffer[..length];
    if let Some(snapshot) = message.strip_prefix(SNAPSHOT.as_bytes()) {
        return serde_json::from_slice(snapshot).ok().map(WatchdogEvent::Containers);
    }
    if message == SAVING.as_bytes() {
        return Some(WatchdogEvent::Extended);
    }
    message
        .split(|byte| *byte == b'\n')
        .any(|line| line == b"READY=1")
        .then_some(WatchdogEvent::Ready)
}

#[cfg(all(target_os = "linux", not(madsim)))]
mod senders {
    use std::io::{self, IoSliceMut};
    use std::os::fd::AsRawFd;

    use nix::sys::socket::ControlMessageOwned::ScmCredentials;
    use nix::sys::socket::{MsgFlags, UnixCredentials, recvmsg, setsockopt, sockopt};
    use nix::unistd::Pid;
    use quorate_platform::process::descendants;
    use tokio::io::Interest;
    use tokio::net::UnixDatagram;

    pub(super) fn report(socket: &UnixDatagram) -> io::Result<()> {
        Ok(setsockopt(socket, sockopt::PassCred, &true)?)
    }

    /// Receives a datagram, which counts as empty unless root or one of the program's processes sent it.
    pub(super) async fn receive_own(socket: &UnixDatagram, buffer: &mut [u8]) -> io::Result<usize> {
        let is_own = |it: UnixCredentials| {
            it.uid() == 0 || descendants(Pid::this()).contains(&Pid::from_raw(it.pid()))
        };
        let receive = || {
            // There is no room for descriptors, so the kernel closes them.
            let mut control = nix::cmsg_space!(UnixCredentials);
            let data = &mut [IoSliceMut::new(buffer)];
            let got =
                recvmsg::<()>(socket.as_raw_fd(), data, Some(&mut control), MsgFlags::empty())?;
            let mut all = got.cmsgs().into_iter().flatten();
            let counts = all.any(|message| matches!(message, ScmCredentials(it) if is_own(it)));
            Ok(if counts { got.bytes } else { 0 })
        };
        socket.async_io(Interest::READABLE, receive).await
    }
}

#[cfg(not(all(target_os = "linux", not(madsim))))]
mod senders {
    use std::io::{ErrorKind, Result};

    use tokio::net::UnixDatagram;

    pub(super) fn report(_: &UnixDatagram) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn receive_own(
        _: &UnixDatagram,
        _: &mut [u8],
    ) -> impl Future<Output = Result<usize>> + use<> {
        std::future::ready(Err(ErrorKind::Unsupported.into()))
    }
}
