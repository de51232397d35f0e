//! The file that holds a [`Memo`], and the facts about a directory that it is compared with.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use quorate_replication::files::memo::{Found, Memo, Probe};
use quorate_replication::files::{self, Tree};

use crate::config::Config;
use crate::error::{Error, failed};
use crate::root::{Root, stamp};

const FILE: &str = "files.memo";
const DRAFT: &str = "files.tmp";
/// Disk space that is reserved for the entries that a run adds, in bytes.
const RESERVED_GROWTH: u64 = 1 << 20;

fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

pub(crate) fn read(state: &Path) -> Option<Memo> {
    let bytes = fs::read(state.join(FILE)).ok()?;
    let (body, _) =
        bytes.split_last_chunk::<32>().filter(|(body, sum)| blake3::hash(body) == **sum)?;
    Some(Memo::from_stored(postcard::from_bytes(body).ok()?, &boot()))
}

pub(crate) fn write(state: &Path, generation: Option<i64>, tree: &Tree) -> Result<(), Error> {
    let entries: Vec<_> = tree.iter().map(|(path, it)| (path, &it.contents, it.stamp)).collect();
    let mut bytes =
        postcard::to_vec(&(boot(), generation, entries)).expect("entries can be encoded");
    bytes.extend(*blake3::hash(&bytes).as_bytes());
    let (path, draft) = (state.join(FILE), state.join(DRAFT));
    if path.is_dir() {
        // It cannot be read either, so the directories have just been compared in full.
        let _ = fs::remove_dir_all(&path);
    }
    let write = || {
        // Truncating it first would give up the reserved space.
        let mut file = File::options().write(true).create(true).truncate(false).open(&draft)?;
        file.write_all(&bytes)?;
        file.set_len(bytes.len() as u64)?;
        fs::rename(&draft, &path)
    };
    write().map_err(failed("write", &path))
}

/// Reserves the space for the next write. A full disk is the likeliest reason for a last capture
/// to fail, and only the memo lets the next start import the rest.
pub(crate) fn reserve(state: &Path) -> Result<(), Error> {
    let draft = state.join(DRAFT);
    let reserve = || {
        let length = fs::metadata(state.join(FILE))?.len() + RESERVED_GROWTH;
        io::copy(&mut io::repeat(0).take(length), &mut File::create(&draft)?)
    };
    reserve().map(drop).map_err(failed("write", &draft))
}

/// A replicated directory as it is now.
pub(crate) struct Examined<'a> {
    pub(crate) config: &'a Config,
    pub(crate) root: &'a Root,
}

impl Probe for Examined<'_> {
    fn id(&self) -> (u64, u64) {
        self.root.id
    }

    fn is_empty(&self) -> bool {
        !self.config.has_files_in(&self.root.path)
    }

    fn lookup(&self, path: &files::Path) -> Found {
        match self.root.locate(path).and_then(|at| at.path.symlink_metadata()) {
            Ok(now) if now.is_dir() => Found::Directory(stamp(&now).file),
            Ok(_) => Found::Other,
            Err(_) => Found::Nothing,
        }
    }

    fn has_files_in(&self, path: &files::Path) -> bool {
        self.config.has_files_in(&self.root.real(path))
    }
}
