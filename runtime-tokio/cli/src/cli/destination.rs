//! Writes an output file that the user named on the command line.
//!
//! `-` means standard output. Devices and pipes are written in place, and symbolic links are
//! followed. An existing regular file is replaced atomically. A data directory's own files are
//! refused.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use quorate_platform::sys;

use super::own_files;

/// Maximum number of symbolic links to follow.
const MAX_LINKS: usize = 40;
/// Maximum number of names to try for the temporary file.
const MAX_TEMP_NAMES: usize = 1_000;

/// The read permissions of an output file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readers {
    /// Only the owner can read the file, because it contains user data.
    Nobody,
    /// The file inherits the permissions of the file it replaces, or gets the default ones (umask).
    AsUsual,
}

/// An output file that is being written.
#[derive(Debug)]
pub(super) struct Destination {
    file: File,
    /// The temporary file and its final path; `None` if the output is written in place.
    temp: Option<TempFile>,
    /// Whether the destination is this process's standard output.
    pub(super) is_stdout: bool,
}

/// A temporary file next to the file that it will replace. Deleted on drop unless it has been
/// renamed.
#[derive(Debug)]
struct TempFile {
    temp_path: PathBuf,
    path: PathBuf,
    done: bool,
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.done {
            // Best effort: a leftover temporary file is harmless.
            let _ = fs::remove_file(&self.temp_path);
        }
    }
}

impl Destination {
    /// Opens `path` for writing.
    pub(super) fn open(path: &Path, readers: Readers) -> io::Result<Destination> {
        let stdout = File::from(sys::stdout().as_fd().try_clone_to_owned()?);
        if path == Path::new("-") {
            return Ok(Destination { file: stdout, temp: None, is_stdout: true });
        }
        own_files::check(path)?;
        let metadata = match fs::metadata(path) {
            Ok(metadata) => Some(metadata),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if let Some(metadata) = &metadata {
            let out = stdout.metadata()?;
            let is_stdout = (metadata.dev(), metadata.ino()) == (out.dev(), out.ino());
            if is_stdout && !metadata.file_type().is_char_device() {
                return Ok(Destination { file: stdout, temp: None, is_stdout });
            }
        }
        let path = match (&metadata, resolve_links(path)?) {
            (Some(metadata), Some(path)) if metadata.is_file() => path,
            (None, Some(path)) => path,
            _ => {
                let file = OpenOptions::new().write(true).open(path)?;
                return Ok(Destination { file, temp: None, is_stdout: false });
            }
        };
        let (temp_path, file) = create_temp(&path, readers)?;
        let temp = Some(TempFile { temp_path, path, done: false });
        let new = Destination { file, temp, is_stdout: false };
        if let Some(metadata) = metadata {
            if readers == Readers::AsUsual {
                new.file.set_permissions(Permissions::from_mode(metadata.mode() & 0o777))?;
            }
            let made = new.file.metadata()?;
            if (metadata.uid(), metadata.gid()) != (made.uid(), made.gid()) {
                // Only root can preserve the owner. For other users the file becomes theirs, as
                // with an editor.
                let _ = fchown(&new.file, Some(metadata.uid()), Some(metadata.gid()));
            }
        }
        Ok(new)
    }

    /// Completes the write: fsyncs the temporary file, renames it to its final path, and fsyncs the
    /// directory.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.file.flush()?;
        let Some(mut temp) = self.temp.take() else { return Ok(()) };
        self.file.sync_all()?;
        fs::rename(&temp.temp_path, &temp.path)?;
        temp.done = true;
        let folder = temp.path.parent().unwrap_or(Path::new("/"));
        File::open(folder)?.sync_all()
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes `bytes` to `path`. Returns whether the destination is standard output.
pub(super) fn write(path: &Path, readers: Readers, bytes: &[u8]) -> io::Result<bool> {
    let mut file = Destination::open(path, readers)?;
    let is_stdout = file.is_stdout;
    file.write_all(bytes)?;
    file.finish().map(|()| is_stdout)
}

/// Returns whether `path` is a regular file with contents that do not begin with `prefix`.
pub(super) fn holds_other_data(path: &Path, prefix: &[u8]) -> io::Result<bool> {
    if !fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() > 0) {
        return Ok(false);
    }
    let mut start = Vec::new();
    File::open(path)?.take(prefix.len() as u64).read_to_end(&mut start)?;
    Ok(start != prefix)
}

/// Resolves symbolic links to the final path, which need not exist. Returns `None` for a path under
/// `/proc` or `/dev/fd`, such as an open file descriptor, which cannot be replaced by a rename.
fn resolve_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let folder = fs::canonicalize(folder.unwrap_or(Path::new(".")))?;
        if folder.starts_with("/proc") || folder.starts_with("/dev/fd") {
            return Ok(None);
        }
        let name = path.file_name().ok_or(ErrorKind::IsADirectory)?;
        let here = folder.join(name);
        match fs::read_link(&here) {
            Ok(next) => path = folder.join(next),
            Err(_) => return Ok(Some(here)),
        }
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Creates a temporary file in the same directory as `path`, so that it can be renamed atomically.
fn create_temp(path: &Path, readers: Readers) -> io::Result<(PathBuf, File)> {
    let mode = if readers == Readers::Nobody { 0o600 } else { 0o666 };
    for number in 0..MAX_TEMP_NAMES {
        let mut temp_path = path.as_os_str().to_owned();
        temp_path.push(format!(".{number}.part"));
        let temp_path = PathBuf::from(temp_path);
        match OpenOptions::new().write(true).create_new(true).mode(mode).open(&temp_path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            file => return Ok((temp_path, file?)),
        }
    }
    Err(io::Error::other(
        "too many temporary .part files next to the destination: remove the old ones",
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn a_file_is_replaced_atomically() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let mut half = Destination::open(&path, Readers::Nobody).unwrap();
        half.write_all(b"ne").unwrap();
        drop(half);
        assert_eq!((&fs::read(&path).unwrap()[..], mode(&path)), (&b"old"[..], 0o640));
        write(&path, Readers::AsUsual, b"new").unwrap();
        assert_eq!((&fs::read(&path).unwrap()[..], mode(&path)), (&b"new"[..], 0o640));
        write(&path, Readers::Nobody, b"secret").unwrap();
        assert_eq!(mode(&path), 0o600);
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "no temporary file remains");
        assert!(
            write(home.path(), Readers::Nobody, b"x").is_err(),
            "a directory is not a valid destination"
        );
    }

    #[test]
    fn symbolic_links_are_followed() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        fs::create_dir(at("folder")).unwrap();
        symlink("folder/file", at("link")).unwrap();
        symlink("link", at("other")).unwrap();
        for text in ["new", "again"] {
            write(&at("other"), Readers::Nobody, text.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(at("folder/file")).unwrap(), text);
        }
        assert!(fs::symlink_metadata(at("link")).unwrap().is_symlink());
        symlink("/dev/null", at("null")).unwrap();
        write(&at("null"), Readers::Nobody, b"gone").unwrap();
        assert!(fs::metadata(at("null")).unwrap().file_type().is_char_device());
    }
}
