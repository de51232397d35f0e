//! Undoes what Kubernetes does to the key files on a volume of a pod with an `fsGroup`.

use std::fs::{File, Metadata, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_control::protocol::Failure;
use quorate_platform::fs::open_no_follow;

const KEY_FILES: [&str; 2] = ["identity.key", "spare/identity"];
const SETGID: u32 = 0o2000;

/// At each mount the kubelet gives the group all files, and sets the setgid bit of the directories. A
/// key that is exposed in any other way stays refused. Returns the lines to log.
pub(super) fn restrict_keys(data: &Path) -> Result<Vec<String>, Failure> {
    if !data.metadata().is_ok_and(|it| it.permissions().mode() & SETGID != 0) {
        return Ok(Vec::new());
    }
    let keys = KEY_FILES.into_iter().map(|name| data.join(name));
    // The group can write the directory, so a symbolic link may point to any file.
    let is_shared = |file: Metadata| file.is_file() && file.permissions().mode() & 0o777 == 0o660;
    let shared = keys.filter(|key| key.symlink_metadata().is_ok_and(is_shared));
    let set_mode = |key: &Path| {
        open_no_follow(File::options().read(true), key)?
            .set_permissions(Permissions::from_mode(0o600))
    };
    let restrict = |key: &Path| match set_mode(key) {
        Ok(()) => Ok(format!("{} was open to its group, and now has mode 600", key.display())),
        Err(error) => {
            let message = format!("cannot change the mode of {} to 600: {error}", key.display());
            Err(Failure::storage(message))
        }
    };
    shared.map(|key| restrict(&key)).collect()
}
