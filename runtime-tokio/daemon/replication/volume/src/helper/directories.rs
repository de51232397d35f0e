//! The directories of volumes, and their owners.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use super::{HelperError, Owner, Result, failed};

pub(super) fn has_files(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns the directory of a volume, if the file system has it. An image from elsewhere may have a link
/// there.
pub(super) fn find(root: &Path, name: &str) -> Result<Option<PathBuf>> {
    let directory = root.join(name);
    match directory.symlink_metadata() {
        Ok(found) if found.is_dir() => Ok(Some(directory)),
        Ok(_) => Err(HelperError::NotDirectory(name.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("examine", &directory)(error)),
    }
}

/// Creates a directory and its missing parents, which a program's user can pass whatever the umask.
pub(super) fn create(directory: &Path) -> Result<()> {
    let missing: Vec<&Path> = directory.ancestors().take_while(|path| !path.exists()).collect();
    quorate_platform::fs::create_dir_all(directory).map_err(failed("create", directory))?;
    for path in missing {
        let opened = quorate_platform::fs::set_permissions(path, Permissions::from_mode(0o755));
        opened.map_err(failed("create", path))?;
    }
    Ok(())
}

/// Gives the files of a volume's previous owner to `owner`. A user often has another number on each
/// machine, and a file system stores only the numbers.
pub(super) fn give(root: &Path, name: &str, owner: Owner) -> Result<()> {
    let directory = root.join(name);
    let top = directory.metadata().map_err(failed("examine", &directory))?;

    // It lists the owners among which the files are spread, until all have the new one.
    let record = root.join(format!(".{name}.owners"));
    let recorded = fs::read(&record).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let mut previous: Vec<Owner> = recorded.unwrap_or_default();
    if previous.is_empty() && top.uid() == owner.0 {
        return Ok(());
    }

    if top.uid() == 0 && !has_files(&directory) {
        // PostgreSQL refuses a directory that others can read.
        let closed = fs::set_permissions(&directory, Permissions::from_mode(0o700));
        closed.map_err(failed("change the mode of", &directory))?;
    }

    previous.extend([(top.uid(), top.gid()), owner]);
    let draft = record.with_extension("draft");
    let write = || {
        // An interrupted run may have left it.
        let _ = fs::remove_file(&draft);
        let mut file = File::create_new(&draft)?;
        file.write_all(&serde_json::to_vec(&previous)?)?;
        file.sync_all()?;
        fs::rename(&draft, &record)
    };
    write().map_err(failed("write", &record))?;

    change_owners(&directory, &previous, owner)
        .map_err(failed("change the owner of", &directory))?;
    fs::remove_file(&record).map_err(failed("remove", &record))
}

/// No program runs meanwhile, so nothing can swap a directory for a link.
fn change_owners(top: &Path, previous: &[Owner], (uid, gid): Owner) -> io::Result<()> {
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        let found = path.symlink_metadata()?;
        let user = previous.iter().any(|it| it.0 == found.uid()).then_some(uid);
        let group = previous.iter().any(|it| it.1 == found.gid()).then_some(gid);
        if user.is_some_and(|it| it != found.uid()) || group.is_some_and(|it| it != found.gid()) {
            lchown(&path, user, group)?;
        }
        if found.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}
