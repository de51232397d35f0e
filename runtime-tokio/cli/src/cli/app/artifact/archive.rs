//! Extracts an archive that a definition names as its `artifact`, to pack it like any directory.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use flate2::read::DeflateDecoder;
use quorate_app_host::artifact::{MAX_BYTES, MAX_ENTRIES};
use quorate_core::apps::definition::Definition;
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};
use tar::EntryType;

const SUFFIXES: [(&str, Format); 4] =
    [(".tar", Format::Tar), (".tar.gz", Format::Tar), (".tgz", Format::Tar), (".zip", Format::Zip)];
/// Suffixes of archives that a user may expect to be extracted, but that are not.
const OTHER_SUFFIXES: [&str; 5] = [".tar.xz", ".txz", ".tar.zst", ".tar.bz2", ".7z"];
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Maximum length of a link's target, in bytes.
const MAX_TARGET_BYTES: u64 = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Tar,
    Zip,
}

/// Why an archive cannot be extracted.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error("it cannot be extracted: {0}")]
    Io(#[from] io::Error),
    #[error("it is not a valid zip archive: {0}")]
    Zip(#[from] rawzip::Error),
    #[error("it is incomplete: download or build it again")]
    Truncated,
    #[error(
        "`{0}` has `..` in its path, or lies below a link: pack the archive from one directory"
    )]
    Outside(PathBuf),
    #[error("`{0}` is not a file, a directory or a link: leave it out")]
    Special(PathBuf),
    #[error("`{0}` is not compressed with Deflate: use that method, or a .tar.gz")]
    Compression(PathBuf),
    #[error("an artifact can have {MAX_ENTRIES} files and 4 GiB: keep data out of it")]
    TooLarge,
}

/// Returns whether `source` is a file with this suffix that the program does not read itself, as it
/// does if the definition's commands or variables name it, also as `*.zip`.
fn is_to_extract(source: &Path, suffix: &str, definition: &Definition) -> bool {
    let name = source.file_name().and_then(|it| it.to_str());
    let Some(name) = name.filter(|it| it.ends_with(suffix) && source.is_file()) else {
        return false;
    };
    let settings = serde_json::to_string(&Definition { artifact: None, ..definition.clone() });
    settings.is_ok_and(|it| !it.contains(name) && !it.contains(&format!("*{suffix}")))
}

/// Returns whether `source` looks like an archive to extract, but has a format that stays packed.
pub(super) fn has_other_format(source: &Path, definition: &Definition) -> bool {
    OTHER_SUFFIXES.into_iter().any(|suffix| is_to_extract(source, suffix, definition))
}

impl Format {
    /// Returns the format of `source` if it is to be extracted.
    pub(super) fn of(source: &Path, definition: &Definition) -> Option<Format> {
        let found = SUFFIXES.into_iter().find(|(it, _)| is_to_extract(source, it, definition));
        found.map(|(_, format)| format)
    }

    /// Extracts `source` into the empty directory `into`.
    pub(super) fn extract(self, source: &Path, into: &Path) -> Result<(), ArchiveError> {
        let file = File::open(source)?;
        let mut tree = Tree { root: into, entries: 0, bytes: 0 };
        match self {
            Format::Tar => extract_tar(file, &mut tree),
            Format::Zip => extract_zip(file, &mut tree),
        }
    }
}

fn extract_tar(file: File, tree: &mut Tree<'_>) -> Result<(), ArchiveError> {
    let mut file = BufReader::new(file);
    let contents: Box<dyn Read> = match file.fill_buf()?.starts_with(&GZIP_MAGIC) {
        true => Box::new(MultiGzDecoder::new(file)),
        false => Box::new(file),
    };
    let mut archive = tar::Archive::new(contents);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        match entry.header().entry_type() {
            // `git archive` records the commit there.
            EntryType::XGlobalHeader => {}
            EntryType::Directory => tree.add_directory(&name)?,
            EntryType::Symlink => symlink(target, tree.vacate(&name)?)?,
            EntryType::Link => fs::hard_link(tree.locate(&target)?, tree.vacate(&name)?)?,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let mode = entry.header().mode()?;
                if tree.add_file(&name, mode, &mut entry)? < entry.size() {
                    return Err(ArchiveError::Truncated);
                }
            }
            _ => return Err(ArchiveError::Special(name)),
        }
    }
    // A complete archive ends with two empty blocks, of which one was read. gzip's checksum follows them.
    match io::copy(&mut archive.into_inner().take(MAX_BYTES), &mut io::sink())? {
        0 => Err(ArchiveError::Truncated),
        _ => Ok(()),
    }
}

fn extract_zip(file: File, tree: &mut Tree<'_>) -> Result<(), ArchiveError> {
    let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
    let archive = ZipArchive::from_file(file, &mut buffer)?;
    let mut headers = archive.entries(&mut buffer);
    while let Some(header) = headers.next_entry()? {
        let name = PathBuf::from(OsStr::from_bytes(header.file_path().as_bytes()));
        if header.is_dir() {
            tree.add_directory(&name)?;
            continue;
        }
        let entry = archive.get_entry(header.wayfinder())?;
        let contents: Box<dyn Read> = match header.compression_method() {
            CompressionMethod::STORE => Box::new(entry.reader()),
            CompressionMethod::DEFLATE => Box::new(DeflateDecoder::new(entry.reader())),
            _ => return Err(ArchiveError::Compression(name)),
        };
        let mut contents = entry.verifying_reader(contents);
        if header.mode().is_symlink() {
            let mut target = Vec::new();
            contents.take(MAX_TARGET_BYTES).read_to_end(&mut target)?;
            symlink(OsStr::from_bytes(&target), tree.vacate(&name)?)?;
        } else {
            tree.add_file(&name, header.mode().permissions(), &mut contents)?;
        }
    }
    Ok(())
}

/// The directory that is being filled. Nothing is written outside it, whatever the names and links are.
struct Tree<'a> {
    root: &'a Path,
    entries: u64,
    bytes: u64,
}

impl Tree<'_> {
    /// Returns the path of an entry, and creates the directories above it.
    fn locate(&self, name: &Path) -> Result<PathBuf, ArchiveError> {
        let mut path = self.root.to_owned();
        for part in name.components() {
            if part == Component::ParentDir || path.is_symlink() {
                return Err(ArchiveError::Outside(name.to_owned()));
            }
            if let Component::Normal(part) = part {
                path.push(part);
            }
        }
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        Ok(path)
    }

    /// Returns the path of a new entry. As with `tar`, it replaces an earlier file of that name.
    fn vacate(&mut self, name: &Path) -> Result<PathBuf, ArchiveError> {
        self.entries += 1;
        if self.entries > MAX_ENTRIES {
            return Err(ArchiveError::TooLarge);
        }
        let path = self.locate(name)?;
        if path.symlink_metadata().is_ok_and(|it| !it.is_dir()) {
            fs::remove_file(&path)?;
        }
        Ok(path)
    }

    fn add_directory(&mut self, name: &Path) -> Result<(), ArchiveError> {
        Ok(fs::create_dir_all(self.vacate(name)?)?)
    }

    /// Returns the file's size.
    fn add_file(
        &mut self,
        name: &Path,
        mode: u32,
        contents: &mut dyn Read,
    ) -> Result<u64, ArchiveError> {
        let mode = if mode & 0o111 == 0 { 0o600 } else { 0o700 };
        let mut file =
            File::options().write(true).create_new(true).mode(mode).open(self.vacate(name)?)?;
        let size = io::copy(&mut contents.take(MAX_BYTES - self.bytes + 1), &mut file)?;
        self.bytes += size;
        if self.bytes > MAX_BYTES { Err(ArchiveError::TooLarge) } else { Ok(size) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_that_the_definition_names_stays_a_file() {
        let home = tempfile::tempdir().unwrap();
        for (file, argument, format) in [
            ("site.zip", "main.py", Some(Format::Zip)),
            ("site.tar.gz", "other.tar.gz", Some(Format::Tar)),
            ("site.zip", "./site.zip", None),
            ("site.tgz", "tar -xf *.tgz -C /tmp", None),
            ("site.jar", "main", None),
            ("site.tar.xz", "main", None),
            ("read.tar.xz", "read.tar.xz", None),
        ] {
            let text = format!("name = 'a'\nartifact = '{file}'\nrun = ['sh', '{argument}']");
            let source = home.path().join(file);
            fs::write(&source, "").unwrap();
            let definition = toml::from_str(&text).unwrap();
            assert_eq!(Format::of(&source, &definition), format, "{text}");
            assert_eq!(has_other_format(&source, &definition), file == "site.tar.xz", "{text}");
        }
    }

    #[test]
    fn an_archive_that_ends_between_two_entries_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let source = home.path().join("site.tar");
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_dir("static", home.path()).unwrap();
        let whole = builder.into_inner().unwrap();
        for (length, is_complete) in [(whole.len(), true), (512, false), (0, false)] {
            fs::write(&source, &whole[..length]).unwrap();
            let extracted = Format::Tar.extract(&source, &home.path().join("out"));
            assert_eq!(extracted.is_ok(), is_complete, "{length}: {extracted:?}");
        }
    }

    #[test]
    fn no_entry_is_written_outside_the_directory() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("root");
        let mut tree = Tree { root: &root, entries: 0, bytes: 0 };
        symlink(home.path(), tree.vacate("up".as_ref()).unwrap()).unwrap();
        for name in ["../stray", "up/stray", "up/deep/stray"] {
            let added = tree.add_file(name.as_ref(), 0o644, &mut io::empty());
            assert!(matches!(added, Err(ArchiveError::Outside(_))), "{name}: {added:?}");
        }
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}
