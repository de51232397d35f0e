//! The socket on which the [wrapper](crate::backend::wrapper) of a unit or container hands over its
//! side of the commit gate.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use quorate_core::hash::Hash;
use quorate_gate::{CommitGate, Databases, inspect_peer};

use super::Spec;
use super::user::give;
use crate::backend::wrapper::{SECRET, SOCKET};

/// The directory of the sockets. A unit's user must be able to reach them.
const DIRECTORY: &str = "/run/quorate-gate";
/// Timeout for each message from a wrapper.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A listening socket. Its file is removed when this is dropped.
pub(super) struct GateSocket {
    path: PathBuf,
    /// The gate writes to the database on a process's behalf, so only the workload may use it.
    secret: String,
}

impl GateSocket {
    /// Starts a thread that passes the gate of each wrapper to `serve`.
    pub(super) fn listen(
        spec: &Spec,
        serve: impl Fn(CommitGate) + Send + 'static,
    ) -> io::Result<GateSocket> {
        let mut random = [0; 32];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        let secret = Hash::of(&random).to_string();
        let name = Hash::of(secret.as_bytes()).to_string();
        let path = PathBuf::from(format!("{DIRECTORY}/{}", &name[..16]));
        let created = fs::create_dir_all(DIRECTORY)
            .and_then(|()| fs::set_permissions(DIRECTORY, Permissions::from_mode(0o711)));
        created.map_err(|error| {
            io::Error::other(format!("the node must run as root to write to {DIRECTORY}: {error}"))
        })?;
        let listener = UnixListener::bind(&path)?;
        let socket = GateSocket { path, secret: secret.clone() };
        fs::set_permissions(&socket.path, Permissions::from_mode(0o666))?;
        let spec = spec.clone();
        thread::Builder::new().spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                // After an error the wrapper reports it, and does not execute its command.
                let _ = accept(&stream, &secret, &spec).map(&serve);
            }
        })?;
        Ok(socket)
    }

    /// Returns the variables with which a wrapper connects.
    pub(super) fn variables(&self) -> BTreeMap<String, String> {
        let path = self.path.display().to_string();
        BTreeMap::from([(SOCKET.to_owned(), path), (SECRET.to_owned(), self.secret.clone())])
    }
}

impl Drop for GateSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn accept(mut stream: &UnixStream, secret: &str, spec: &Spec) -> io::Result<CommitGate> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut given = vec![0; secret.len()];
    stream.read_exact(&mut given)?;
    // Compare hashes, so that the time taken reveals nothing about the secret.
    if Hash::of(&given) != Hash::of(secret.as_bytes()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let prepared = prepare(stream, spec);
    writeln!(stream, "{}", prepared.as_ref().err().map_or_else(String::new, io::Error::to_string))?;
    CommitGate::receive(stream, prepared?)
}

/// Gives the databases to the wrapper's user, whom only the unit or the image may know.
fn prepare(stream: &UnixStream, spec: &Spec) -> io::Result<Databases> {
    let owner = inspect_peer(stream).map_err(|error| {
        io::Error::other(format!(
            "the node needs `CAP_SYS_PTRACE` and the host's PID namespace to inspect it: {error}"
        ))
    })?;
    if owner.0 != 0 {
        give(spec, owner).map_err(io::Error::other)?;
    }
    Databases::open(&spec.databases)
}
