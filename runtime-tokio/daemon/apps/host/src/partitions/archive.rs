//! Packs a directory as a tar stream, and verifies the unpacked copy against the original.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

pub(super) type Digest = [u8; 32];

/// The directory's name in the archive, where it has its own mode and owner.
const TOP: &str = "data";

/// Visits the files, directories and symbolic links below `root` in a fixed order, by relative path.
fn walk(root: &Path, mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>) -> io::Result<()> {
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        let names =
            fs::read_dir(root.join(&directory))?.map(|it| Ok(directory.join(it?.file_name())));
        let mut paths = names.collect::<io::Result<Vec<_>>>()?;
        paths.sort_unstable();
        for path in paths {
            let metadata = root.join(&path).symlink_metadata()?;
            if metadata.is_file() || metadata.is_dir() || metadata.is_symlink() {
                visit(&path, &metadata)
                    .map_err(|it| io::Error::other(format!("{}: {it}", path.display())))?;
            }
            pending.extend(metadata.is_dir().then_some(path));
        }
    }
    Ok(())
}

/// Returns the approximate size of the stream, in bytes.
pub(super) fn size(root: &Path) -> io::Result<u64> {
    let mut total = 0;
    walk(root, |_, it| {
        total += 512 + it.len().min(512 * it.blocks()).next_multiple_of(512);
        Ok(())
    })?;
    Ok(total)
}

pub(super) fn pack(root: &Path, out: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(out);
    archive.follow_symlinks(false);
    archive.append_dir(TOP, root)?;
    walk(root, |path, _| {
        archive.append_path_with_name(root.join(path), Path::new(TOP).join(path))
    })?;
    archive.into_inner()?.flush()
}

/// Unpacks a stream below `root`, makes the directory durable, and returns its path.
pub(super) fn unpack(input: impl Read, root: &Path) -> io::Result<PathBuf> {
    let mut archive = tar::Archive::new(input);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(geteuid().is_root());
    // The library's message names the temporary path, and omits the cause.
    archive.unpack(root).map_err(|it| io::Error::other(it.kind().to_string()))?;
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    walk(
        root,
        |path, it| if it.is_symlink() { Ok(()) } else { File::open(root.join(path))?.sync_all() },
    )?;
    Ok(root.join(TOP))
}

/// Hashes the names, types and contents below `root`.
pub(super) fn digest(root: &Path) -> io::Result<Digest> {
    let (mut all, mut buffer) = (blake3::Hasher::new(), vec![0; 64 << 10]);
    walk(root, |path, metadata| {
        let mut contents = blake3::Hasher::new();
        if metadata.is_file() {
            let mut file = File::open(root.join(path))?;
            contents.update(b"f");
            while let length @ 1.. = file.read(&mut buffer)? {
                contents.update(&buffer[..length]);
            }
        } else if metadata.is_symlink() {
            // The archive drops redundant separators and dots.
            for part in fs::read_link(root.join(path))?.iter().filter(|it| *it != ".") {
                contents.update(b"/").update(part.as_bytes());
            }
        }
        all.update(path.as_os_str().as_bytes()).update(&[0]).update(contents.finalize().as_bytes());
        Ok(())
    })?;
    Ok(all.finalize().into())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_an_exact_copy_has_the_same_digest() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let file = Path::new(&"d".repeat(200)).join(OsStr::from_bytes("new\nZoë".as_bytes()));
        fs::create_dir_all(from.path().join(&file).with_file_name("empty")).unwrap();
        fs::write(from.path().join(&file), "data").unwrap();
        File::create(from.path().join("sparse")).unwrap().set_len(1 << 20).unwrap();
        symlink("/outside/.//missing", from.path().join("link")).unwrap();
        fs::set_permissions(from.path(), fs::Permissions::from_mode(0o1750)).unwrap();
        let mut stream = Vec::new();
        pack(from.path(), &mut stream).unwrap();
        let copy = unpack(&stream[..], to.path()).unwrap();
        assert_eq!(copy.metadata().unwrap().mode() & 0o7777, 0o1750);
        assert_eq!(digest(from.path()).unwrap(), digest(&copy).unwrap());
        fs::write(copy.join(&file), "date").unwrap();
        assert_ne!(digest(from.path()).unwrap(), digest(&copy).unwrap());
    }
}
