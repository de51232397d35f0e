//! The requests to a repository's storage, and their answers.
//!
//! The storage needs no conditional writes. A listing must have every object that exists from its
//! start to its end, and none that is absent throughout. A request without an answer may take effect
//! at any later time.

use alloc::string::String;
use alloc::vec::Vec;

/// A procedure that makes one request at a time.
pub trait Sequence {
    /// Its result.
    type Output;

    /// Takes the answer to the previous request, or [`Answer::Done`] at the start.
    fn step(&mut self, answer: Answer) -> Step<Self::Output>;
}

/// What a [`Sequence`] does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// It needs the answer to this request.
    Ask(Request),
    /// It has ended.
    End(Result<T, Stop>),
}

impl<T> Step<T> {
    /// Converts the result.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Step<U> {
        match self {
            Step::Ask(request) => Step::Ask(request),
            Step::End(result) => Step::End(result.map(convert)),
        }
    }
}

/// Why a [`Sequence`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stop {
    /// A request has failed. The host knows why.
    Storage,
    /// A chunk of the new backup is missing, or a prune may delete it.
    ChunksLost,
    /// The storage does not list an object that was just written.
    Inconsistent,
}

/// A directory of the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Directory {
    /// The chunks, by hash.
    Chunks,
    /// The manifests, by id.
    Backups,
    /// The locks and the condemnations. They are empty, so that they fit on a full disk.
    Locks,
}

/// A request to the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Lists a directory.
    List(Directory),
    /// Rewrites the caller's lock, which gives it the storage's time, and then lists the locks.
    Survey,
    /// Removes expired locks. The credentials may not allow that, so it never fails.
    Expire(Vec<String>),
    /// Reads the manifest with this id.
    Read(String),
    /// Makes it durable that the manifests that were not listed are gone.
    SyncBackups,
    /// Writes the new backup's manifest durably, with this sequence number.
    Publish(u64),
    /// Deletes that manifest again.
    Withdraw,
    /// Writes these condemnations.
    Condemn(Vec<String>),
    /// Deletes these chunks.
    Delete(Vec<String>),
    /// Deletes these condemnations.
    Lift(Vec<String>),
}

/// The host's answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The request has taken effect. For [`Request::Delete`], every attempt was also answered.
    Done,
    /// The request has failed, and may still take effect.
    Failed,
    /// The request has failed, but every attempt was answered.
    Refused,
    /// The objects in a directory.
    Listed(Vec<Object>),
    /// The chunks that a manifest refers to, or none if it is gone.
    Chunks(Vec<String>),
    /// The manifest is damaged.
    Damaged,
    /// The chunks are deleted, but an earlier attempt had no answer and may still arrive.
    Unsettled,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Object {
    /// Its name within the directory.
    pub name: String,
    /// Its stored length.
    pub bytes: u64,
    /// The time of the last write by the storage's clock, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
}

/// Returns the sequence number of a backup id, or `None` if the name is not that of a manifest.
#[must_use]
pub fn sequence(id: &str) -> Option<u64> {
    let (number, nonce) = id.split_once('-')?;
    let is_nonce = nonce.len() == 8 && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
    number.parse().ok().filter(|_| is_nonce)
}

/// Returns whether `name` has the form of a chunk's hash.
#[must_use]
pub fn is_chunk(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Passes an answer to an inner sequence. Evaluates to its result, or returns its next request or
/// its failure.
macro_rules! finish {
    ($inner:expr, $answer:expr) => {
        match $inner.step($answer) {
            Step::Ask(request) => return Step::Ask(request),
            Step::End(Err(stop)) => return Step::End(Err(stop)),
            Step::End(Ok(output)) => output,
        }
    };
}
pub(crate) use finish;
