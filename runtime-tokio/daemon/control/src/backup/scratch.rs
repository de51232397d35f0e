//! Gives a command's temporary files to the node, which [holds](crate::backup_state::Held) them.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

/// Gives a new file or directory to the node's user. The command may run as root.
pub(super) fn give_to_node(data: &Path, file: &File) -> io::Result<()> {
    let owner = data.metadata()?.uid();
    if file.metadata()?.uid() == owner { Ok(()) } else { fchown(file, Some(owner), None) }
}

/// Lets the node remove what is in a new directory. Its user may have replaced that meanwhile.
pub(super) fn give_directory_to_node(data: &Path, path: &Path) -> io::Result<()> {
    let opened = quorate_platform::fs::open_no_follow(File::options().read(true), path)?;
    match opened.metadata()?.is_dir() {
        true => give_to_node(data, &opened),
        false => Err(io::ErrorKind::NotADirectory.into()),
    }
}
