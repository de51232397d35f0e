//! Checks that backups can be read completely.

use std::collections::{BTreeMap, VecDeque};
use std::future::ready;

use futures_util::TryStreamExt;
use tokio_util::task::AbortOnDropHandle;

use crate::IN_FLIGHT;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::repository::Repository;

/// Verifies backups. A chunk that several backups share is read only once.
#[derive(Debug)]
pub struct Verifier {
    repository: Repository,
    /// The length of each intact chunk.
    intact: BTreeMap<String, u64>,
}

impl Repository {
    /// Creates a verifier for this repository.
    #[must_use]
    pub fn verifier(&self) -> Verifier {
        Verifier { repository: self.clone(), intact: BTreeMap::new() }
    }
}

impl Verifier {
    /// Reads and checks everything that a restore of the backup `id` needs. `progress` is called
    /// with the bytes checked so far and the total.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] names the first damaged object. Other errors do not imply that the backup
    /// is damaged.
    pub async fn verify(
        &mut self,
        id: &str,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<Manifest, Error> {
        let manifest = self.repository.manifest(id).await?;
        let hashes: Vec<String> =
            manifest.parts.iter().flat_map(|part| part.chunks.clone()).collect();
        let (mut hashes, mut reading) = (hashes.into_iter(), VecDeque::new());
        let (mut done, total) = (0, manifest.bytes());
        loop {
            while reading.len() < IN_FLIGHT
                && let Some(hash) = hashes.next()
            {
                if let Some(length) = self.intact.get(&hash) {
                    done += length;
                    continue;
                }
                let repository = self.repository.clone();
                let read = async move {
                    repository.chunk(hash.clone()).await.map(|chunk| (hash, chunk.len() as u64))
                };
                reading.push_back(AbortOnDropHandle::new(tokio::spawn(read)));
            }
            let Some(read) = reading.pop_front() else { break };
            let (hash, length) = read.await.map_err(|_| Error::Interrupted)??;
            self.intact.insert(hash, length);
            done += length;
            progress(done, total);
        }
        let last = self.repository.last_increments().await?.remove(id).unwrap_or(0);
        self.repository.increments(id, last).try_for_each(|_| ready(Ok(()))).await?;
        match done == total {
            true => Ok(manifest),
            false => Err(Error::Damaged("its parts do not have the recorded length".into())),
        }
    }
}
