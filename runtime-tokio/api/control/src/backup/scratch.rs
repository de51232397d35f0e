//! The command's side of [held](crate::backup_state::Held) temporary files.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use crate::protocol::backup::BackupAsk;
use crate::protocol::{Code, Failure, Request};
use crate::session::Session;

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

/// Has the node in `data` hold `path` until the returned session is dropped. An older node cannot.
pub(super) async fn ask_node(data: &Path, path: &Path) -> Result<Option<Session>, Failure> {
    let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut session = Session::open_soon(data, true).await?;
    session.ask(Request::Backup { ask: BackupAsk::Hold { file } }).await?;
    match session.next().await {
        Err(Failure { code: Code::Usage, .. }) => Ok(None),
        reply => reply.map(|_| Some(session)),
    }
}
