//! The file beside a journal that holds its length and its [`Seal`].
//!
//! ```text
//! signature 8 bytes | CRC-32 u32 | postcard, zero-padded to one sector
//! ```
//!
//! The file is overwritten after each group, usually without an fsync. It is therefore up to date
//! after a clean stop, and after a kill as long as the kernel has not restarted. After a power loss
//! it may be behind, but it is never ahead of the journal.
//!
//! Each process creates the file anew, at its first write and when it stops, and records the new
//! file's identity in it. That tells the original from a copy, even one written over it.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_cluster::cluster::Seal;
use quorate_cluster::journal::Found;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::disk::files;

/// The last byte is the format version.
const MAGIC: [u8; 8] = *b"quorSEL\x01";
const FILE_BYTES: usize = 512;

/// The identity of a copy that the operator trusts, until the node next writes it. No file has it.
const ACCEPTED_COPY: (u64, u64) = (0, 0);

/// A write starts an fsync of the file if the previous one is older than this.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Contents {
    /// The position after the journal's last durable record.
    next: u64,
    seal: Seal,
    /// The run of the kernel that wrote the file, if the platform tells.
    boot: Option<u32>,
    is_closed: bool,
    /// The file's own inode number and birth time.
    identity: (u64, u64),
}

impl Contents {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &[0; 4]].concat();
        postcard::to_extend(self, &mut bytes).expect("serializing to a Vec cannot fail");
        assert!(bytes.len() <= FILE_BYTES, "a seal must fit in one sector");
        bytes.resize(FILE_BYTES, 0);
        let sum = crc32fast::hash(&bytes[12..]);
        bytes[8..12].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    fn read(path: &Path) -> io::Result<Contents> {
        let bytes = fs::read(path)?;
        let parts = bytes.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk::<4>);
        let intact = parts.filter(|(sum, rest)| **sum == crc32fast::hash(rest).to_le_bytes());
        let contents = intact.and_then(|(_, rest)| postcard::from_bytes(rest).ok());
        contents.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "wrong checksum"))
    }
}

#[derive(Debug)]
pub(crate) struct SealFile {
    path: PathBuf,
    boot: Option<u32>,
    /// The open file and its contents, once this process has written it.
    written: Option<(File, Contents)>,
    synced_at: Instant,
    /// The periodic fsync. No reply waits for it, because a slow disk would then cause elections.
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl SealFile {
    /// Reads the file at `path`. One that is missing or damaged is replaced by the next write.
    pub(crate) fn open(path: PathBuf) -> (SealFile, Found) {
        let boot = fs::read("/proc/sys/kernel/random/boot_id").ok().map(|id| crc32fast::hash(&id));
        let without = |seal| Found { seal, next: 0, is_original: false, is_accepted: false };
        let found = match Contents::read(&path) {
            Ok(contents) => {
                let is_current = contents.is_closed || boot.is_some() && contents.boot == boot;
                Found {
                    seal: if is_current { contents.seal } else { contents.seal.after_power_loss() },
                    next: contents.next,
                    is_original: fs::metadata(&path)
                        .is_ok_and(|it| identity(&it) == contents.identity),
                    is_accepted: contents.identity == ACCEPTED_COPY,
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => without(Seal::EMPTY),
            Err(error) => {
                warn!(file = %path.display(), %error, "the journal's seal is damaged, and will be rebuilt");
                without(Seal::unreadable())
            }
        };
        (SealFile { path, boot, written: None, synced_at: Instant::now(), syncing: None }, found)
    }

    /// Records in a copied seal that the operator trusts it.
    pub(crate) fn accept_copy(path: PathBuf) -> io::Result<()> {
        let (file, found) = SealFile::open(path);
        match Contents::read(&file.path) {
            Ok(contents) if !found.is_original => {
                let accepted = Contents { identity: ACCEPTED_COPY, ..contents };
                files::replace(&file.path, |_| Ok(accepted.encode()))
            }
            // The next start replaces one that is missing or damaged.
            _ => Ok(()),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether `seal` must be durable when it is written.
    pub(super) fn must_sync(&self, seal: &Seal) -> bool {
        self.written.as_ref().is_none_or(|(_, before)| seal.must_sync_after(&before.seal))
    }

    /// Records that the journal is durable up to the position `next`, and what it then holds.
    pub(crate) fn write(&mut self, next: u64, seal: Seal) -> io::Result<()> {
        let syncs = self.must_sync(&seal);
        // The kernel reports a failure to only one of two concurrent fsyncs.
        if let Some(earlier) = self.syncing.take_if(|it| syncs || it.is_finished()) {
            earlier.join().expect("an fsync does not panic")?;
        }
        let Some((file, contents)) = &mut self.written else {
            let boot = self.boot;
            return self.recreate(Contents {
                next,
                seal,
                boot,
                is_closed: false,
                identity: (0, 0),
            });
        };
        (contents.next, contents.seal) = (next, seal);
        file.write_all_at(&contents.encode(), 0)?;
        if syncs {
            file.sync_data()?;
            self.synced_at = Instant::now();
        } else if self.syncing.is_none() && self.synced_at.elapsed() >= SYNC_INTERVAL {
            let sync = |it: File| thread::Builder::new().spawn(move || it.sync_data());
            match file.try_clone().and_then(sync) {
                Ok(syncing) => self.syncing = Some(syncing),
                // Running out of descriptors or threads must not fail the journal.
                Err(_) => file.sync_data()?,
            }
            self.synced_at = Instant::now();
        }
        Ok(())
    }

    /// Records that no write follows, so that the seal stays up to date across a reboot.
    pub(super) fn close(&mut self) -> io::Result<()> {
        let Some((_, contents)) = self.written.take() else { return Ok(()) };
        let closed = self.recreate(Contents { is_closed: true, ..contents });
        self.written = None;
        closed
    }

    /// Returns whether the file was intact. If not, it has been written again.
    pub(super) fn verify(&mut self) -> io::Result<bool> {
        let Some((file, contents)) = &self.written else { return Ok(true) };
        let (open, contents) = (file.metadata()?, *contents);
        let is_same = fs::metadata(&self.path).is_ok_and(|it| files::is_same_file(&it, &open));
        // A transient error, such as `EMFILE`, is not damage.
        let is_intact = Contents::read(&self.path)
            .map_or_else(|error| !crate::disk::damage::is_unreadable(&error), |it| it == contents);
        if is_same && is_intact {
            return Ok(true);
        }
        self.recreate(contents).map(|()| false)
    }

    fn recreate(&mut self, mut contents: Contents) -> io::Result<()> {
        if self.path.is_dir() {
            fs::remove_dir(&self.path)?;
        }
        let replaced = files::replace(&self.path, |file| {
            contents.identity = identity(&file.metadata()?);
            Ok(contents.encode())
        });
        let open = || OpenOptions::new().write(true).open(&self.path);
        let file = match replaced {
            // The journal's space is allocated ahead, so it may still accept records.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                let file = open().map_err(|_| error)?;
                contents.identity = identity(&file.metadata()?);
                file.write_all_at(&contents.encode(), 0)?;
                file.sync_data()?;
                file
            }
            replaced => replaced.and_then(|()| open())?,
        };
        self.written = Some((file, contents));
        self.synced_at = Instant::now();
        Ok(())
    }
}

fn identity(file: &Metadata) -> (u64, u64) {
    let born = file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    (file.ino(), born.map_or(0, |born| born.as_nanos() as u64))
}
