//! Finds extended attributes and ACLs, which the archive does not store.

use std::path::Path;

use crate::warnings::Warning;

/// The beginnings of the names that each machine's system or file system sets by itself.
const AUTOMATIC: [&[u8]; 9] = [
    b"btrfs.",
    b"security.SMACK64",
    b"security.evm",
    b"security.ima",
    b"security.selinux",
    b"system.nfs4_acl",
    b"trusted.SGI_ACL_",
    b"trusted.overlay.",
    b"user.overlay.",
];
/// Maximum size of the list of names that is examined, in bytes.
const LIST_BYTES: usize = 1_024;

/// Returns the warnings for the entry at `path`.
pub(crate) fn warnings(path: &Path) -> Vec<Warning> {
    let mut list = [0; LIST_BYTES];
    match rustix::fs::llistxattr(path, &mut list) {
        Ok(length) => list[..length].split(|byte| *byte == 0).filter_map(classify).collect(),
        Err(rustix::io::Errno::RANGE) => vec![Warning::Attributes],
        // The entry is gone, or its file system has no attributes.
        Err(_) => Vec::new(),
    }
}

pub(crate) fn classify(name: &[u8]) -> Option<Warning> {
    if name.starts_with(b"system.posix_acl_") {
        return Some(Warning::Acl);
    }
    let is_automatic = AUTOMATIC.iter().any(|it| name.starts_with(it));
    (!name.is_empty() && !is_automatic).then_some(Warning::Attributes)
}
