//! Performs the requests of the sequences in `quorate_repository`.

use futures_util::future::join_all;
use quorate_repository::{Answer, Directory, Request, Sequence, Step, Stop};

use crate::backend::Backend;
use crate::envelope::{MAX_OBJECT_BYTES, Salt};
use crate::error::Error;
use crate::layout::{BACKUPS, CHUNKS, LOCKS};
use crate::lock::Lock;
use crate::manifest::Manifest;
use crate::repository::Repository;
use crate::{blocking, nonce};

const CHUNKS_LOST: &str = "chunks were deleted while the backup was written or paused. Earlier backups \
                           are not affected: run it again";

/// A manifest that is about to be written.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) manifest: Manifest,
    pub(crate) salt: Option<Salt>,
    /// Its stored length, once it is written.
    pub(crate) stored_bytes: u64,
}

impl Draft {
    pub(crate) async fn publish(&mut self, to: &Repository, number: u64) -> Result<(), Error> {
        self.manifest.id = format!("{number:06}-{}", nonce());
        let json = serde_json::to_vec(&self.manifest).expect("a manifest is text and numbers");
        if json.len() >= MAX_OBJECT_BYTES {
            let why = format!("the backup's manifest would exceed {MAX_OBJECT_BYTES} bytes");
            return Err(Error::Refused(why));
        }
        let codec = std::sync::Arc::clone(&to.codec);
        let name = self.name();
        let salt = self.salt;
        let object = blocking(move || Ok(codec.encode(&name, salt.as_ref(), &json))).await?;
        self.stored_bytes = object.len() as u64;
        to.backend.put(&self.name(), object).await?;
        to.backend.sync(BACKUPS).await
    }

    pub(crate) async fn withdraw(&self, from: &Repository) -> Result<(), Error> {
        from.backend.delete(&self.name()).await?;
        from.backend.sync(BACKUPS).await
    }

    fn name(&self) -> String {
        format!("{BACKUPS}/{}", self.manifest.id)
    }
}

/// Runs a sequence on a repository.
#[derive(Debug)]
pub(crate) struct Host<'a> {
    repository: &'a Repository,
    lock: Option<&'a Lock>,
    pub(crate) draft: Option<&'a mut Draft>,
    /// The cause of the first request that has failed.
    error: Option<Error>,
}

impl<'a> Host<'a> {
    pub(crate) fn new(repository: &'a Repository, lock: Option<&'a Lock>) -> Host<'a> {
        Host { repository, lock, draft: None, error: None }
    }

    pub(crate) async fn run<S: Sequence>(mut self, sequence: &mut S) -> Result<S::Output, Error> {
        let mut answer = Answer::Done;
        loop {
            answer = match sequence.step(answer) {
                Step::Ask(request) => match self.perform(request).await {
                    Ok(answer) => answer,
                    Err(error) => self.failed(error, Answer::Failed),
                },
                Step::End(result) => return result.map_err(|stop| self.explain(stop)),
            };
        }
    }

    fn failed(&mut self, error: Error, answer: Answer) -> Answer {
        self.error.get_or_insert(error);
        answer
    }

    fn explain(self, stop: Stop) -> Error {
        match (stop, self.error) {
            (Stop::Storage, error) => error.expect("a request has failed"),
            (Stop::ChunksLost, None) => Error::Storage(CHUNKS_LOST.into()),
            (Stop::ChunksLost, Some(cause)) => {
                Error::Storage(format!("{CHUNKS_LOST}. Its manifest could not be deleted: {cause}"))
            }
            (Stop::Inconsistent, _) => {
                Error::Storage("the storage does not list an object that was just written".into())
            }
        }
    }

    fn lock(&self) -> &'a Lock {
        self.lock.expect("the sequence has a lock")
    }

    async fn perform(&mut self, request: Request) -> Result<Answer, Error> {
        let repository = self.repository;
        let backend = &repository.backend;
        match request {
            Request::List(directory) => {
                return backend.list(path(directory)).await.map(Answer::Listed);
            }
            Request::Survey => return self.lock().survey().await.map(Answer::Listed),
            Request::Read(id) => return read(repository, &id).await,
            Request::Delete(hashes) => return self.delete_chunks(&hashes).await,
            Request::Expire(names) => {
                for name in names {
                    // The credentials may not allow deletions.
                    let _ = backend.delete(&format!("{LOCKS}/{name}")).await;
                }
            }
            Request::SyncBackups => backend.sync(BACKUPS).await?,
            Request::Publish(number) => self.draft().publish(repository, number).await?,
            Request::Withdraw => self.draft().withdraw(repository).await?,
            Request::Condemn(names) => change_all(backend, LOCKS, &names, Change::Create).await?,
            Request::Lift(names) => change_all(backend, LOCKS, &names, Change::Delete).await?,
        }
        Ok(Answer::Done)
    }

    fn draft(&mut self) -> &mut Draft {
        self.draft.as_mut().expect("a commit has a manifest")
    }

    async fn delete_chunks(&mut self, hashes: &[String]) -> Result<Answer, Error> {
        let backend = &self.repository.backend;
        let before = backend.unanswered_deletions();
        let deleted = change_all(backend, CHUNKS, hashes, Change::Delete).await;
        let is_settled = backend.unanswered_deletions() == before;
        match deleted {
            Ok(()) if is_settled => Ok(Answer::Done),
            Ok(()) => Ok(Answer::Unsettled),
            // A network file system may report an error, and perform the deletion later.
            Err(error) if is_settled && !matches!(backend, Backend::Folder(_)) => {
                Ok(self.failed(error, Answer::Refused))
            }
            Err(error) => Err(error),
        }
    }
}

fn path(directory: Directory) -> &'static str {
    match directory {
        Directory::Chunks => CHUNKS,
        Directory::Backups => BACKUPS,
        Directory::Locks => LOCKS,
    }
}

async fn read(repository: &Repository, id: &str) -> Result<Answer, Error> {
    match repository.manifest(id).await {
        Ok(manifest) => Ok(Answer::Chunks(manifest.chunks().cloned().collect())),
        Err(Error::NotFound(_)) => Ok(Answer::Chunks(Vec::new())),
        Err(Error::Damaged(_)) => Ok(Answer::Damaged),
        Err(error) => Err(error),
    }
}

#[derive(Clone, Copy)]
enum Change {
    Create,
    Delete,
}

/// Waits for all of the requests, even after one has failed: a cancelled one could arrive later.
async fn change_all(
    backend: &Backend,
    directory: &str,
    names: &[String],
    change: Change,
) -> Result<(), Error> {
    let mut requests = Vec::new();
    for name in names {
        let name = format!("{directory}/{name}");
        requests.push(async move {
            match change {
                Change::Create => backend.put(&name, Vec::new()).await,
                Change::Delete => backend.delete(&name).await,
            }
        });
    }
    join_all(requests).await.into_iter().collect()
}
