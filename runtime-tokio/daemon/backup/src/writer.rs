//! Writes a backup: first its chunks, then the manifest that commits it.

use std::collections::{BTreeSet, VecDeque};
use std::io::Write;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};
use fastcdc::v2020::FastCDC;
use quorate_repository::{Begin, Commit, Reuse, Role, sequence};
use tokio_util::task::AbortOnDropHandle;

use crate::archive::{ArchiveWriter, PartialFile};
use crate::backend::Backend;
use crate::envelope::{Codec, Passphrase, Salt};
use crate::error::Error;
use crate::host::{Draft, Host};
use crate::layout::CHUNKS;
use crate::location::Location;
use crate::lock::Lock;
use crate::manifest::{Contents, Manifest, Origin, Part};
use crate::repository::Repository;
use crate::{IN_FLIGHT, blocking};

/// The minimum, average and maximum chunk size, in bytes. Smaller chunks deduplicate better between
/// backups but need more requests.
const CHUNK_BYTES: (usize, usize, usize) = (128 << 10, 512 << 10, 2 << 20);

/// A backup that is being written. Dropping it leaves the repository's backups as they were.
#[derive(Debug)]
pub struct Writer {
    chunks: Arc<ChunkStore>,
    location: Option<Location>,
    lock: Option<Lock>,
    file: Option<PartialFile>,
    parts: Vec<Part>,
    /// The parts of the latest backup at the location.
    earlier: Vec<Part>,
    apps: Vec<String>,
    /// Bytes of the current part that are not yet cut into chunks. The next three fields are that
    /// part's chunks in flight, stored chunks and length.
    buffer: BytesMut,
    storing: VecDeque<AbortOnDropHandle<Result<Stored, Error>>>,
    hashes: Vec<String>,
    part_bytes: u64,
    stored_bytes: u64,
}

/// A finished backup.
#[derive(Debug)]
pub struct Committed {
    /// The backup's manifest.
    pub manifest: Manifest,
    /// The backup's location; `None` if it was written to a stream.
    pub location: Option<Location>,
    /// The number of bytes that the backup added to the repository.
    pub stored_bytes: u64,
    /// The repository, for [`Repository::retain`].
    pub repository: Repository,
}

#[derive(Debug)]
struct ChunkStore {
    repository: Repository,
    salt: Option<Salt>,
    reuse: Reuse,
    /// Whether existing chunks are written again.
    is_full: bool,
    /// The chunks of this backup.
    seen: Mutex<BTreeSet<String>>,
}

/// The hashes under which some bytes are stored, and the number of bytes that this has written.
type Stored = (Vec<String>, u64);

impl Writer {
    /// Starts a backup. Unless `full` is set, it reuses the chunks that the repository already has.
    ///
    /// # Errors
    ///
    /// Fails if the location is not writable, or the passphrase does not match that of the existing
    /// backups.
    pub async fn create(
        location: &Location,
        passphrase: Option<Passphrase>,
        full: bool,
    ) -> Result<Writer, Error> {
        let as_new = passphrase.as_ref().map_or(Ok(()), Passphrase::check_new);
        if let Location::File(path) = location {
            as_new?;
            let target = path.clone();
            let file = blocking(move || PartialFile::create(target)).await?;
            let output = Box::new(file.file.try_clone().map_err(Error::at(path))?);
            let writer = Writer::archive(ArchiveWriter::new(path.clone(), output), passphrase);
            return Ok(Writer { file: Some(file), ..writer });
        }
        let mut repository = Repository::open(location, passphrase).await?;
        let mut salt = repository.codec.new_salt();
        let ids = repository.ids().await?;
        repository.began_after = Some(ids.last().and_then(|id| sequence(id)).unwrap_or(0));
        if ids.is_empty() {
            as_new?;
        }
        let mut earlier = Vec::new();
        for id in ids.iter().rev() {
            match repository.manifest_and_salt(id).await {
                Ok((manifest, shared)) => {
                    salt = shared;
                    earlier = if full { Vec::new() } else { manifest.parts };
                    break;
                }
                Err(Error::Damaged(_) | Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if let Backend::Folder(folder) = repository.backend.clone() {
            blocking(move || folder.prepare()).await?;
        }
        let lock = Lock::take(&repository.backend, Role::Backup).await?;
        let reuse = Host::new(&repository, Some(&lock)).run(&mut Begin::new(&lock.name)).await?;
        let chunks = ChunkStore { repository, salt, reuse, is_full: full, seen: Mutex::default() };
        let location = Some(location.clone());
        Ok(Writer { lock: Some(lock), location, earlier, ..Writer::new(chunks) })
    }

    /// Starts a backup in the single-file format on `output`, which may block. Error messages refer
    /// to the output as `label`.
    #[must_use]
    pub fn stream(
        label: &str,
        output: Box<dyn Write + Send>,
        passphrase: Option<Passphrase>,
    ) -> Writer {
        Writer::archive(ArchiveWriter::new(label.into(), output), passphrase)
    }

    fn archive(archive: ArchiveWriter, passphrase: Option<Passphrase>) -> Writer {
        let codec = Arc::new(Codec::new(passphrase));
        let salt = codec.new_salt();
        let backend = Backend::NewArchive(Arc::new(archive));
        Writer::new(ChunkStore {
            repository: Repository { backend, codec, began_after: None },
            salt,
            reuse: Reuse::default(),
            is_full: true,
            seen: Mutex::default(),
        })
    }

    fn new(chunks: ChunkStore) -> Writer {
        Writer {
            chunks: Arc::new(chunks),
            location: None,
            lock: None,
            file: None,
            parts: Vec::new(),
            earlier: Vec::new(),
            apps: Vec::new(),
            buffer: BytesMut::new(),
            storing: VecDeque::new(),
            hashes: Vec::new(),
            part_bytes: 0,
            stored_bytes: 0,
        }
    }

    /// Returns whether the backup is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.chunks.salt.is_some()
    }

    /// Refuses to replace the backup file of another mesh. A rebuilt, empty machine may still run the nightly command
    /// of the lost one.
    ///
    /// # Errors
    ///
    /// The file holds an intact backup of another mesh, or one with another passphrase.
    pub async fn check_replaces(&self, origin: &Origin) -> Result<(), Error> {
        let Some(PartialFile { target, .. }) = &self.file else { return Ok(()) };
        let Ok(backend) = Backend::open(&Location::File(target.clone())).await else {
            return Ok(());
        };
        let earlier = Repository { backend, ..self.chunks.repository.clone() };
        let differs = match earlier.list().await {
            Ok(listing) if listing.backups.iter().any(|old| old.origin.mesh != origin.mesh) => {
                "of another mesh"
            }
            Err(Error::Passphrase(_)) => "with another passphrase",
            Err(Error::Storage(_)) => "that cannot be read",
            _ => return Ok(()),
        };
        Err(Error::Refused(format!(
            "{} holds a backup {differs}: move it away, or choose another name",
            target.display()
        )))
    }

    /// Whether the parts so far have no registry, although an earlier backup of the same mesh at
    /// this location has one. That happens when the node has left its cluster.
    pub async fn drops_registry(&self, origin: &Origin) -> bool {
        let has_registry = |parts: &[Part]| {
            parts.iter().any(|part| matches!(part.contents, Contents::Registry { .. }))
        };
        if has_registry(&self.parts) {
            return false;
        }
        let mut earlier = self.chunks.repository.clone();
        if let Some(PartialFile { target, .. }) = &self.file {
            let Ok(backend) = Backend::open(&Location::File(target.clone())).await else {
                return false;
            };
            earlier.backend = backend;
        } else if self.location.is_none() {
            return false;
        }
        let had_it = |old: &Manifest| old.origin.mesh == origin.mesh && has_registry(&old.parts);
        earlier.list().await.is_ok_and(|listing| listing.backups.iter().any(had_it))
    }

    /// Returns the parts of the latest backup that `is_wanted` selects, and that this one can
    /// [take over](Self::reuse_part) without their bytes.
    pub async fn reusable(&mut self, is_wanted: impl Fn(&Contents) -> bool) -> Vec<Contents> {
        for part in std::mem::take(&mut self.earlier) {
            if is_wanted(&part.contents) && self.chunks.has_whole(&part).await {
                self.earlier.push(part);
            }
        }
        self.earlier.iter().map(|part| part.contents.clone()).collect()
    }

    /// Adds a part with the bytes of one that [`reusable`](Self::reusable) has returned.
    ///
    /// # Errors
    ///
    /// There is no such part.
    pub fn reuse_part(&mut self, contents: Contents) -> Result<(), Error> {
        let earlier = self.earlier.iter().find(|part| part.contents.has_bytes_of(&contents));
        let earlier = earlier
            .ok_or_else(|| Error::Refused("the node has named a part that is not stored".into()))?;
        self.parts.push(Part { contents, ..earlier.clone() });
        Ok(())
    }

    /// Sets the [applications](Manifest::apps) that the manifest names.
    pub fn name_apps(&mut self, apps: Vec<String>) {
        self.apps = apps;
    }

    /// Ends a chunk here, so that the chunks of what follows do not depend on what came before.
    ///
    /// # Errors
    ///
    /// The storage fails.
    pub async fn end_chunk(&mut self) -> Result<(), Error> {
        while !self.buffer.is_empty() {
            self.cut().await?;
        }
        Ok(())
    }

    /// Appends to the current part.
    ///
    /// # Errors
    ///
    /// The storage fails. The writer is unusable after any error.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.buffer.extend_from_slice(bytes);
        self.part_bytes += bytes.len() as u64;
        while self.buffer.len() >= CHUNK_BYTES.2 {
            self.cut().await?;
        }
        Ok(())
    }

    /// Ends the current part. The next write starts another.
    ///
    /// # Errors
    ///
    /// The storage fails.
    pub async fn finish_part(&mut self, contents: Contents, keys: u64) -> Result<(), Error> {
        self.end_chunk().await?;
        self.drain(0).await?;
        let (bytes, chunks) =
            (std::mem::take(&mut self.part_bytes), std::mem::take(&mut self.hashes));
        self.parts.push(Part { contents, keys, bytes, chunks });
        Ok(())
    }

    /// Discards the data written to the current part.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails.
    pub async fn discard_part(&mut self) -> Result<(), Error> {
        // Later parts may reuse these chunks, so finish storing them.
        self.drain(0).await?;
        self.buffer.clear();
        self.hashes.clear();
        self.part_bytes = 0;
        Ok(())
    }

    async fn cut(&mut self) -> Result<(), Error> {
        let (min, average, max) = CHUNK_BYTES;
        let (_, end) = FastCDC::new(&self.buffer, min, average, max).cut(0, self.buffer.len());
        let chunk = self.buffer.split_to(end).freeze();
        self.drain(IN_FLIGHT - 1).await?;
        let store = tokio::spawn(Arc::clone(&self.chunks).store(chunk));
        self.storing.push_back(AbortOnDropHandle::new(store));
        Ok(())
    }

    /// Waits until at most `left` chunks are in flight.
    async fn drain(&mut self, left: usize) -> Result<(), Error> {
        while self.storing.len() > left
            && let Some(store) = self.storing.pop_front()
        {
            let (hashes, stored) = match store.await.map_err(|_| Error::Interrupted)? {
                Ok(stored) => stored,
                Err(error) => {
                    while let Some(store) = self.storing.pop_front() {
                        // The first error is the one to report.
                        drop(store.await);
                    }
                    return Err(abandon(&self.chunks.repository, self.lock.take(), error).await);
                }
            };
            self.hashes.extend(hashes);
            self.stored_bytes += stored;
        }
        Ok(())
    }

    /// Writes the manifest. The backup is whole and durable when this returns.
    ///
    /// # Errors
    ///
    /// The storage fails or has lost a chunk meanwhile, or a concurrent backup has another passphrase.
    ///
    /// # Panics
    ///
    /// A part was neither finished nor discarded.
    pub async fn commit(
        self,
        origin: Origin,
        missing: Vec<String>,
        notes: Vec<String>,
    ) -> Result<Committed, Error> {
        assert_eq!(self.part_bytes, 0, "a part is unfinished");
        let Writer { chunks, mut location, lock, file, parts, apps, stored_bytes, .. } = self;
        let repository = chunks.repository.clone();
        repository.backend.sync(CHUNKS).await?;
        let manifest = Manifest { id: String::new(), origin, parts, missing, notes, apps };
        let mut draft = Draft { manifest, salt: chunks.salt, stored_bytes: 0 };
        if let Some(lock) = lock {
            if let Err(error) = commit_shared(&repository, &lock, &mut draft).await {
                return Err(abandon(&repository, Some(lock), error).await);
            }
            lock.release().await;
        } else {
            draft.publish(&repository, 1).await?;
        }
        if let Some(file) = file {
            let complete = draft.manifest.is_complete();
            location = Some(Location::File(blocking(move || file.publish(complete)).await?));
        }
        let stored_bytes = stored_bytes + draft.stored_bytes;
        Ok(Committed { manifest: draft.manifest, location, stored_bytes, repository })
    }
}

/// Commits a backup to a folder or a bucket, where others may be at work.
async fn commit_shared(
    repository: &Repository,
    lock: &Lock,
    draft: &mut Draft,
) -> Result<(), Error> {
    let mut commit = Commit::new(&lock.name, draft.manifest.chunks().cloned().collect());
    let mut host = Host::new(repository, Some(lock));
    host.draft = Some(&mut *draft);
    host.run(&mut commit).await?;
    let error = if matches!(repository.backend, Backend::Folder(_)) && !lock.exists().await? {
        // Its number would not follow those of the backups that are there now.
        let why = "the folder was mounted or unmounted while the backup was written, or the backup was \
                   paused for minutes: run it again";
        Error::Storage(why.into())
    } else if let Err(Error::Passphrase(_)) = repository.list().await {
        // Two first backups have raced. Each checks after writing, so at most one remains.
        Error::Passphrase(
            "another backup to this location has a different passphrase, or none: use the same one, or \
             another location",
        )
    } else {
        return Ok(());
    };
    draft.withdraw(repository).await?;
    Err(error)
}

/// Deletes the chunks of a failed backup from a folder, whose disk they may have filled. In a bucket
/// they stay for the next attempt.
async fn abandon(repository: &Repository, lock: Option<Lock>, error: Error) -> Error {
    let Some(lock) = lock else { return error };
    lock.release().await;
    // With the wrong passphrase, the chunks that are in use cannot be identified.
    if !matches!(repository.backend, Backend::Folder(_)) || matches!(error, Error::Passphrase(_)) {
        return error;
    }
    match repository.delete(Vec::new()).await {
        Ok(_) => error,
        Err(cause) => Error::Storage(format!("{error}. Its chunks could not be deleted: {cause}")),
    }
}

impl ChunkStore {
    /// Returns whether all chunks of `part` exist, and no prune may delete one. As for any chunk that
    /// is reused, a local one must also be intact.
    async fn has_whole(&self, part: &Part) -> bool {
        let is_safe = |hash: &String| {
            self.reuse.stored_bytes(hash).is_some()
                && self.reuse.split_at(hash, CHUNK_BYTES.0).is_none()
        };
        if !part.chunks.iter().all(is_safe) {
            return false;
        }
        if !matches!(self.repository.backend, Backend::Folder(_)) {
            return true;
        }

        let mut reader = self.repository.read(part);
        loop {
            match reader.next().await {
                Ok(Some(_)) => {}
                end => return end.is_ok(),
            }
        }
    }

    /// Stores a chunk, in pieces if a prune may delete it.
    async fn store(self: Arc<Self>, plain: Bytes) -> Result<Stored, Error> {
        let mut pieces = vec![plain];
        let mut hashes = Vec::new();
        let mut written = 0;
        while let Some(piece) = pieces.pop() {
            let this = Arc::clone(&self);
            let bytes = piece.clone();
            let hash =
                blocking(move || Ok(this.repository.codec.chunk_hash(this.salt.as_ref(), &bytes)));
            let hash = hash.await?;
            if let Some(at) = self.reuse.split_at(&hash, piece.len()) {
                pieces.extend([piece.slice(at..), piece.slice(..at)]);
            } else {
                written += Arc::clone(&self).store_whole(hash.clone(), piece).await?;
                hashes.push(hash);
            }
        }
        Ok((hashes, written))
    }

    /// Stores a chunk unless an intact copy exists. Returns the bytes written.
    async fn store_whole(self: Arc<Self>, hash: String, plain: Bytes) -> Result<u64, Error> {
        if !self.seen.lock().unwrap_or_else(PoisonError::into_inner).insert(hash.clone()) {
            return Ok(0);
        }
        // Reusing a damaged chunk would damage every later backup. A local one is cheap to read back; in a bucket, only
        // the length is compared.
        let existing = self.reuse.stored_bytes(&hash).filter(|_| !self.is_full);
        let is_local = matches!(self.repository.backend, Backend::Folder(_));
        if is_local && existing.is_some() && self.repository.chunk(hash.clone()).await.is_ok() {
            return Ok(0);
        }
        let (this, name) = (Arc::clone(&self), format!("{CHUNKS}/{hash}"));
        let named = name.clone();
        let object =
            blocking(move || Ok(this.repository.codec.encode(&named, this.salt.as_ref(), &plain)));
        let object = object.await?;
        let length = object.len() as u64;
        if !is_local && existing == Some(length) {
            return Ok(0);
        }
        self.repository.backend.put(&name, object).await?;
        Ok(length)
    }
}
