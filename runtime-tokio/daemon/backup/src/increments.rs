//! Increments: the changes to a backup's databases since it was made, numbered from 1.
//!
//! An increment is one object: a line of JSON with its time and each change's database and length,
//! followed by the changes. Only the process that made a backup appends to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use serde::{Deserialize, Serialize};

use crate::backend::Backend;
use crate::envelope::Salt;
use crate::error::Error;
use crate::layout::{CHUNKS, INCREMENTS};
use crate::repository::Repository;
use crate::{IN_FLIGHT, blocking};

/// Number of objects that one request to a bucket lists.
const LISTED_PER_REQUEST: usize = 1_000;
/// The bytes and the number of objects after which a check of a folder stops reading.
const VERIFY_BYTES: u64 = 16 << 20;
const VERIFY_OBJECTS: usize = 256;

/// The changes to some databases, relative to the previous increment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Increment {
    /// The time up to which it has every commit, in Unix milliseconds.
    pub at_ms: u64,
    /// The name and the change of each database that has changed.
    pub changes: Vec<(String, Bytes)>,
}

#[derive(Serialize, Deserialize)]
struct Header {
    at_ms: u64,
    changes: Vec<(String, usize)>,
}

impl Increment {
    /// Returns the total size of the changes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.changes.iter().map(|(_, change)| change.len() as u64).sum()
    }

    fn encode(&self) -> Vec<u8> {
        let changes = self.changes.iter().map(|(name, it)| (name.clone(), it.len())).collect();
        let header = Header { at_ms: self.at_ms, changes };
        let mut bytes = serde_json::to_vec(&header).expect("a header is text and numbers");
        bytes.push(b'\n');
        self.changes.iter().for_each(|(_, change)| bytes.extend_from_slice(change));
        bytes
    }

    fn decode(mut bytes: Bytes) -> Option<Increment> {
        let line = bytes.split_to(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let Header { at_ms, changes } = serde_json::from_slice(&line).ok()?;
        let take = |(name, length)| (length <= bytes.len()).then(|| (name, bytes.split_to(length)));
        Some(Increment { at_ms, changes: changes.into_iter().map(take).collect::<Option<_>>()? })
    }
}

fn object_name(id: &str, number: u64) -> String {
    format!("{INCREMENTS}/{id}.{number:08}")
}

/// Appends increments to one backup.
#[derive(Debug)]
pub struct IncrementWriter {
    repository: Repository,
    id: String,
    salt: Option<Salt>,
    chunks: Vec<String>,
    /// The number of calls to `exists`.
    checks: AtomicUsize,
    /// The object that is read next, counting the chunks and then the increments.
    cursor: AtomicUsize,
}

impl IncrementWriter {
    /// Stores the increment with this number durably. After an error, the caller must retry with the
    /// same increment: the failed request can still take effect later.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails.
    pub async fn put(&self, number: u64, increment: &Increment) -> Result<(), Error> {
        let (name, codec) = (object_name(&self.id, number), Arc::clone(&self.repository.codec));
        let (named, salt, plain) = (name.clone(), self.salt, increment.encode());
        let object = blocking(move || Ok(codec.encode(&named, salt.as_ref(), &plain))).await?;
        self.repository.backend.put(&name, object).await?;
        self.repository.backend.sync(INCREMENTS).await
    }

    /// Returns whether the backup is still there, and its increments up to `last`. The objects of a
    /// large backup are listed only in some calls. In a folder, each call also verifies some of them.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails.
    pub async fn exists(&self, last: u64) -> Result<bool, Error> {
        let backend = &self.repository.backend;
        // A bucket's expiry rule deletes the oldest first.
        for number in [1, last].into_iter().filter(|_| last > 0) {
            if backend.get(&object_name(&self.id, number)).await?.is_none() {
                return Ok(false);
            }
        }
        let period = (self.chunks.len() + last as usize).div_ceil(LISTED_PER_REQUEST);
        if self.checks.fetch_add(1, Ordering::Relaxed).is_multiple_of(period) {
            let stored = backend.list(CHUNKS).await?.into_iter().filter(|it| it.bytes > 0);
            let stored: BTreeSet<String> = stored.map(|it| it.name).collect();
            let mut increments = self.repository.list_increments().await?;
            increments.retain(|(id, number)| *id == self.id && *number <= last);
            if (increments.len() as u64) < last || !self.chunks.iter().all(|it| stored.contains(it))
            {
                return Ok(false);
            }
        }
        // Downloads from a bucket cost money, and it has checksums of its own.
        if matches!(backend, Backend::Folder(_)) {
            match self.verify_some(last).await {
                Err(Error::Damaged(_) | Error::NotFound(_)) => return Ok(false),
                verified => verified?,
            }
        }
        Ok(self.repository.ids().await?.contains(&self.id))
    }

    async fn verify_some(&self, last: u64) -> Result<(), Error> {
        self.repository.manifest(&self.id).await?;
        let count = self.chunks.len() + last as usize;
        let mut bytes = 0;
        for _ in 0..count.min(VERIFY_OBJECTS) {
            let at = self.cursor.load(Ordering::Relaxed) % count;
            self.cursor.store(at + 1, Ordering::Relaxed);
            bytes += match at.checked_sub(self.chunks.len()) {
                None => self.repository.chunk(self.chunks[at].clone()).await?.len() as u64,
                Some(index) => self.repository.increment(&self.id, index as u64 + 1).await?.bytes(),
            };
            if bytes >= VERIFY_BYTES {
                break;
            }
        }
        Ok(())
    }
}

impl Repository {
    /// Prepares to append increments to the backup `id`, which the caller has just made.
    ///
    /// # Errors
    ///
    /// Fails if the backup cannot be read.
    pub async fn append_to(&self, id: &str) -> Result<IncrementWriter, Error> {
        let (manifest, salt) = self.manifest_and_salt(id).await?;
        let chunks = manifest.parts.into_iter().flat_map(|part| part.chunks).collect();
        if let Backend::Folder(folder) = self.backend.clone() {
            blocking(move || folder.create(INCREMENTS)).await?;
        }
        Ok(IncrementWriter {
            repository: self.clone(),
            id: id.to_owned(),
            salt,
            chunks,
            checks: 0.into(),
            cursor: 0.into(),
        })
    }

    /// Returns the number of the last increment, by the id of each backup that has one.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails.
    pub async fn last_increments(&self) -> Result<BTreeMap<String, u64>, Error> {
        let mut last = BTreeMap::<String, u64>::new();
        for (id, number) in self.list_increments().await? {
            last.insert(id, number);
        }
        Ok(last)
    }

    /// Returns the backup id and the number of every increment, sorted.
    async fn list_increments(&self) -> Result<Vec<(String, u64)>, Error> {
        let parse = |name: &str| {
            let (id, number) = name.split_once('.')?;
            Some((id.to_owned(), number.parse().ok()?))
        };
        let objects = self.backend.list(INCREMENTS).await?;
        let mut all: Vec<_> = objects.iter().filter_map(|object| parse(&object.name)).collect();
        all.sort();
        Ok(all)
    }

    /// Reads one increment of the backup `id`.
    ///
    /// # Errors
    ///
    /// Fails if it is missing or damaged, or the storage fails.
    pub async fn increment(&self, id: &str, number: u64) -> Result<Increment, Error> {
        let (name, codec) = (object_name(id, number), Arc::clone(&self.codec));
        let object = self.backend.get(&name).await?;
        let object = object.ok_or_else(|| Error::Damaged(format!("{name} is missing")))?;
        blocking(move || {
            let increment = Increment::decode(codec.decode(&name, &object)?.0.into());
            increment.ok_or_else(|| Error::Damaged(format!("{name} cannot be decoded")))
        })
        .await
    }

    /// Reads the increments of the backup `id` in order, up to the number `last`.
    pub fn increments<'a>(
        &'a self,
        id: &'a str,
        last: u64,
    ) -> impl Stream<Item = Result<Increment, Error>> + Send + 'a {
        stream::iter(1..=last).map(move |number| self.increment(id, number)).buffered(IN_FLIGHT)
    }

    /// Deletes the increments of these backups. An interruption leaves no gap.
    ///
    /// # Errors
    ///
    /// Fails if the storage fails.
    pub async fn delete_increments(&self, ids: &[String]) -> Result<(), Error> {
        if ids.is_empty() {
            return Ok(());
        }
        let mut all = self.list_increments().await?;
        all.retain(|(id, _)| ids.contains(id));
        while let Some((id, number)) = all.pop() {
            self.backend.delete(&object_name(&id, number)).await?;
        }
        Ok(())
    }
}
