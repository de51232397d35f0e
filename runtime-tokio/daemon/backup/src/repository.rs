//! Reading a repository: its manifests, and the parts of a backup. Every byte is verified before it is returned.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_repository::{is_chunk, sequence};
use tokio_util::task::AbortOnDropHandle;

use crate::archive::ArchiveReader;
use crate::backend::Backend;
use crate::envelope::{Codec, Passphrase, Salt};
use crate::error::Error;
use crate::layout::{BACKUPS, CHUNKS};
use crate::location::Location;
use crate::manifest::{Manifest, Part};
use crate::{IN_FLIGHT, blocking};

/// A file, folder or bucket with backups.
#[derive(Clone, Debug)]
pub struct Repository {
    pub(crate) backend: Backend,
    pub(crate) codec: Arc<Codec>,
    /// If it was opened for a backup, the last sequence number at that time.
    pub(crate) began_after: Option<u64>,
}

/// The backups of a repository.
#[derive(Debug, Default)]
pub struct Listing {
    /// The readable backups, oldest first.
    pub backups: Vec<Manifest>,
    /// The ids of the backups whose manifest is damaged, oldest first.
    pub damaged: Vec<String>,
}

impl Listing {
    /// Returns the id of the latest backup, if its manifest is damaged.
    #[doc(hidden)]
    #[must_use]
    pub fn damaged_latest(&self) -> Option<&String> {
        let readable = self.backups.last();
        self.damaged.last().filter(|id| readable.is_none_or(|readable| readable.id < **id))
    }
}

impl Repository {
    /// Opens a repository for reading.
    ///
    /// # Errors
    ///
    /// Fails if the file is not a backup, or the bucket is not configured.
    pub async fn open(
        location: &Location,
        passphrase: Option<Passphrase>,
    ) -> Result<Repository, Error> {
        let backend = Backend::open(location).await?;
        Ok(Repository { backend, codec: Arc::new(Codec::new(passphrase)), began_after: None })
    }

    /// Reads an unencrypted backup file that is already open. Error messages refer to it as `label`.
    ///
    /// # Errors
    ///
    /// Fails if the file is not a backup.
    pub async fn from_file(file: std::fs::File, label: &str) -> Result<Repository, Error> {
        let label = label.into();
        let backend =
            Backend::Archive(Arc::new(blocking(move || ArchiveReader::new(file, label)).await?));
        Ok(Repository { backend, codec: Arc::new(Codec::new(None)), began_after: None })
    }

    /// Returns the same repository, to be read with `passphrase`.
    #[must_use]
    pub fn with_passphrase(self, passphrase: Passphrase) -> Repository {
        Repository { codec: Arc::new(Codec::new(Some(passphrase))), ..self }
    }

    /// Returns the ids of all backups, oldest first.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails.
    pub async fn ids(&self) -> Result<Vec<String>, Error> {
        let objects = self.backend.list(BACKUPS).await?;
        let ids =
            objects.into_iter().filter_map(|object| Some((sequence(&object.name)?, object.name)));
        let mut ids: Vec<_> = ids.collect();
        ids.sort();
        Ok(ids.into_iter().map(|(_, id)| id).collect())
    }

    /// Resolves `text`, which is a complete backup id or just its sequence number, to an id.
    ///
    /// # Errors
    ///
    /// Fails if no backup matches, or several do.
    pub async fn resolve(&self, text: &str) -> Result<String, Error> {
        let mut ids = self.ids().await?;
        ids.retain(|id| id == text || sequence(id) == text.parse().ok());
        match &ids[..] {
            [id] => Ok(id.clone()),
            [] => Err(Error::NotFound(format!(
                "there is no backup `{text}`: `quorate backup list` shows the ids"
            ))),
            _ => Err(Error::Usage(format!("`{text}` is ambiguous: {}", ids.join(", ")))),
        }
    }

    /// Reads one manifest.
    ///
    /// # Errors
    ///
    /// Fails if the manifest is missing or damaged, or the passphrase does not match.
    pub async fn manifest(&self, id: &str) -> Result<Manifest, Error> {
        Ok(self.manifest_and_salt(id).await?.0)
    }

    pub(crate) async fn manifest_and_salt(
        &self,
        id: &str,
    ) -> Result<(Manifest, Option<Salt>), Error> {
        let (name, codec) = (format!("{BACKUPS}/{id}"), Arc::clone(&self.codec));
        let object = self.backend.get(&name).await?;
        let object = object.ok_or_else(|| Error::NotFound(format!("there is no backup `{id}`")))?;
        blocking(move || {
            let (json, salt) = codec.decode(&name, &object)?;
            let manifest: Manifest = serde_json::from_slice(&json).map_err(|error| {
                Error::Refused(format!("{name} was written by a newer Quorate ({error}): upgrade"))
            })?;
            if !manifest.chunks().all(|hash| is_chunk(hash)) {
                return Err(Error::Damaged(format!("{name} has an invalid chunk name")));
            }
            Ok((manifest, salt))
        })
        .await
    }

    /// Reads all manifests.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails, or the passphrase does not match.
    pub async fn list(&self) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        for id in self.ids().await? {
            match self.manifest(&id).await {
                Ok(manifest) => listing.backups.push(manifest),
                Err(Error::Damaged(_)) => listing.damaged.push(id),
                // A concurrent cleanup has just deleted this backup.
                Err(Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(listing)
    }

    /// Starts to read a part.
    #[must_use]
    pub fn read(&self, part: &Part) -> PartReader {
        PartReader {
            repository: self.clone(),
            hashes: part.chunks.clone().into_iter(),
            reading: VecDeque::new(),
            bytes_left: part.bytes,
        }
    }

    pub(crate) async fn chunk(&self, hash: String) -> Result<Bytes, Error> {
        let (name, codec) = (format!("{CHUNKS}/{hash}"), Arc::clone(&self.codec));
        let object = self.backend.get(&name).await?;
        let Some(object) = object else {
            let backups = self.list().await?.backups;
            let mut parts = backups.iter().flat_map(|backup| &backup.parts);
            return Err(match parts.any(|part| part.chunks.contains(&hash)) {
                true => Error::Damaged(format!("{name} is missing")),
                false => Error::NotFound(
                    "the backup was deleted while it was being read, by retention or by `quorate \
                     backup delete`: use a later one"
                        .into(),
                ),
            });
        };
        blocking(move || {
            let (plain, salt) = codec.decode(&name, &object)?;
            match codec.chunk_hash(salt.as_ref(), &plain) == hash {
                true => Ok(plain.into()),
                false => Err(Error::Damaged(format!("{name} does not match its hash"))),
            }
        })
        .await
    }
}

/// Reads a part, prefetching a few chunks.
#[derive(Debug)]
pub struct PartReader {
    repository: Repository,
    hashes: std::vec::IntoIter<String>,
    reading: VecDeque<AbortOnDropHandle<Result<Bytes, Error>>>,
    bytes_left: u64,
}

impl PartReader {
    /// Returns the next chunk, or `None` after the last.
    ///
    /// # Errors
    ///
    /// Fails if a chunk is missing or damaged, or the storage fails.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while self.reading.len() < IN_FLIGHT
            && let Some(hash) = self.hashes.next()
        {
            let repository = self.repository.clone();
            let read = tokio::spawn(async move { repository.chunk(hash).await });
            self.reading.push_back(AbortOnDropHandle::new(read));
        }
        let wrong_length = || Error::Damaged("a part does not have the recorded length".into());
        let Some(read) = self.reading.pop_front() else {
            return if self.bytes_left == 0 { Ok(None) } else { Err(wrong_length()) };
        };
        let chunk = read.await.map_err(|_| Error::Interrupted)??;
        self.bytes_left =
            self.bytes_left.checked_sub(chunk.len() as u64).ok_or_else(wrong_length)?;
        Ok(Some(chunk))
    }
}
