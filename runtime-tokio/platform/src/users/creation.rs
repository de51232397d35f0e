//! Adds accounts to this machine. It writes the files in `/etc` itself, because many small systems
//! have no `useradd`.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use nix::unistd::{AccessFlags, access, geteuid};
use rustix::fs::{FlockOperation, fcntl_lock};

const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";
/// The lock of all tools that change those two files.
const LOCK: &str = "/etc/.pwd.lock";
/// The parent of the accounts' home directories.
const HOMES: &str = "/var/lib/quorate-homes";

/// Returns whether this process can start another as the user `id`. Root cannot in a user namespace
/// without that ID.
#[must_use]
pub fn can_become(id: u32) -> bool {
    let has_id = |line: &str| {
        let numbers: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
        matches!(numbers[..], [first, _, count] if (first..first + count).contains(&u64::from(id)))
    };
    // A kernel without user namespaces has no such files.
    let is_mapped = |map| fs::read_to_string(map).map_or(true, |it| it.lines().any(has_id));
    geteuid().is_root()
        && !crate::is_portable()
        && ["/proc/self/uid_map", "/proc/self/gid_map"].into_iter().all(is_mapped)
}

/// Returns whether this process may write what [`create`] writes.
#[must_use]
pub fn can_create() -> bool {
    [USERS, GROUPS, "/var/lib"].into_iter().all(|path| access(path, AccessFlags::W_OK).is_ok())
}

/// Creates a user who cannot log in, with a group and a home directory. Completes an earlier attempt.
///
/// # Errors
///
/// Fails if another account has that name or ID, or if a file cannot be written.
pub fn create(name: &str, id: u32) -> io::Result<()> {
    // The file's lock excludes only other processes.
    static THREADS: Mutex<()> = Mutex::new(());
    let _turn = THREADS.lock().unwrap_or_else(PoisonError::into_inner);
    let lock = File::options().append(true).create(true).mode(0o600).open(LOCK)?;
    fcntl_lock(&lock, FlockOperation::LockExclusive)?;

    let home = Path::new(HOMES).join(name);
    fs::create_dir_all(&home)?;
    fs::set_permissions(HOMES, Permissions::from_mode(0o711))?;
    fs::set_permissions(&home, Permissions::from_mode(0o700))?;
    chown(&home, Some(id), Some(id))?;

    // The user comes last, so whoever finds it also finds the rest.
    append(GROUPS.as_ref(), name, id, "")?;
    let rest = format!("{id}:Quorate application:{}:/usr/sbin/nologin", home.display());
    append(USERS.as_ref(), name, id, &rest)
}

/// Adds an entry without a password to a table of users or groups, unless it is there.
fn append(table: &Path, name: &str, id: u32, rest: &str) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).open(table)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;

    let (text, id) = (String::from_utf8_lossy(&bytes), id.to_string());
    for line in text.lines() {
        let mut fields = line.split(':');
        match (fields.next() == Some(name), fields.nth(1) == Some(id.as_str())) {
            (true, true) => return Ok(()),
            (false, false) => {}
            _ => {
                let why = format!("another entry of {} has its name or its ID", table.display());
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
            }
        }
    }

    let start = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let written = file.write_all(format!("{start}{name}:*:{id}:{rest}\n").as_bytes());
    // A full disk must not leave half an entry.
    written.or_else(|error| file.set_len(bytes.len() as u64).and(Err(error)))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_added_once_and_never_shares_a_name_or_an_id() {
        let home = tempfile::tempdir().unwrap();
        let table = home.path().join("group");
        fs::write(&table, "root:x:0:").unwrap();

        append(&table, "shop", 7, "").unwrap();
        append(&table, "shop", 7, "").unwrap();
        assert!(append(&table, "shop", 8, "").is_err() && append(&table, "other", 7, "").is_err());
        assert_eq!(fs::read_to_string(&table).unwrap(), "root:x:0:\nshop:*:7:\n");
    }
}
