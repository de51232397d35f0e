//! What this node's directories had when the program last started or stopped here. Without it, a
//! start reads every file, and quarantines outdated ones instead of deleting them.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use quorate_replication::files::startup::{Situation, is_own_generation};
use quorate_replication::files::{self, Contents, Entry, Stamp, Tree, below};

use crate::config::Config;
use crate::error::{Error, failed};
use crate::root::{Root, stamp};

const FILE: &str = "files.memo";
const DRAFT: &str = "files.tmp";
/// Disk space that is reserved for the entries that a run adds, in bytes.
const RESERVED_GROWTH: u64 = 1 << 20;

/// The machine's boot, the archive's generation, and the entries.
type Stored = (String, Option<i64>, Vec<(files::Path, Contents, Stamp)>);

#[derive(Default)]
pub(crate) struct Memo {
    /// The archive's last confirmed generation, if the directories continue it.
    pub(crate) generation: Option<i64>,
    pub(crate) tree: Tree,
}

fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

impl Memo {
    pub(crate) fn read(state: &Path) -> Option<Memo> {
        let bytes = fs::read(state.join(FILE)).ok()?;
        let (body, _) =
            bytes.split_last_chunk::<32>().filter(|(body, sum)| blake3::hash(body) == **sum)?;
        let (written_in, generation, entries): Stored = postcard::from_bytes(body).ok()?;
        // The files were not fsynced, so after a reboot their stamps cannot be trusted.
        let is_same_boot = written_in == boot() && !written_in.is_empty();
        let entry = |(path, contents, stamp)| {
            let stamp = if is_same_boot { stamp } else { Stamp::default() };
            (path, Entry { contents, stamp, ..Entry::default() })
        };
        Some(Memo {
            generation: generation.filter(|_| is_same_boot),
            tree: entries.into_iter().map(entry).collect(),
        })
    }

    pub(crate) fn continues(&self, generation: i64) -> bool {
        self.generation.is_some_and(|last| is_own_generation(last, generation))
    }

    /// Records that the directories `keys` are about to be written to from an archive of this
    /// `generation`. If that is interrupted, the result must not pass for changes to import.
    pub(crate) fn invalidate(
        &mut self,
        state: &Path,
        keys: &[files::Path],
        generation: i64,
    ) -> Result<(), Error> {
        if self.generation.is_none() || keys.is_empty() && self.continues(generation) {
            return Ok(());
        }
        self.generation = self.generation.filter(|_| self.continues(generation));
        for key in keys {
            self.tree.entry(key.clone()).and_modify(|root| root.stamp = Stamp::default());
        }
        Memo::write(state, self.generation, &self.tree)
    }

    /// Compares a directory with an archive that has these entries and this generation.
    pub(crate) fn situation(
        &self,
        config: &Config,
        root: &Root,
        archived: &Tree,
        generation: i64,
        awaits_other_node: bool,
    ) -> Situation {
        let is_same = self.tree.get(&root.key).is_some_and(|it| it.stamp.file == root.id);
        let is_current = is_same && self.continues(generation);
        Situation {
            is_archived: archived.contains_key(&root.key),
            awaits_other_node,
            continues_archive: is_current && !self.misses_volume(config, root),
            is_empty: !config.has_files_in(&root.path),
        }
    }

    /// Returns whether a subdirectory with entries has given way to one without files, or was a mount
    /// point and is gone. Its volume may not be mounted, so its files must not pass for deleted.
    fn misses_volume(&self, config: &Config, root: &Root) -> bool {
        let is_missing = |(path, entry): (&files::Path, &Entry)| match root
            .locate(path)
            .and_then(|at| at.path.symlink_metadata())
        {
            Ok(now) if now.is_dir() && stamp(&now).file != entry.stamp.file => {
                !config.has_files_in(&root.real(path))
            }
            Ok(_) => false,
            Err(_) => entry.stamp.file.0 != root.id.0,
        };
        let has_entries = |(path, entry): &(&files::Path, &Entry)| {
            entry.is_directory() && self.tree.range(below(path)).next().is_some()
        };
        self.tree.range(below(&root.key)).filter(has_entries).any(is_missing)
    }

    pub(crate) fn write(state: &Path, generation: Option<i64>, tree: &Tree) -> Result<(), Error> {
        let entries: Vec<_> =
            tree.iter().map(|(path, it)| (path, &it.contents, it.stamp)).collect();
        let mut bytes =
            postcard::to_allocvec(&(boot(), generation, entries)).expect("entries can be encoded");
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
}
