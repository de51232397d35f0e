//! The capsule file.
//!
//! ```text
//! MAGIC, VERSION (u32, little-endian)
//! Header
//! the machine's state before the first step
//! for each step: StepHead, the input, StepTail
//! the BLAKE3 hash of all of the above
//! ```
//!
//! Values are encoded with postcard. The state is the machine's in-memory structure, so only the
//! release that wrote a capsule can read it.
//!
//! With that state and the recorded results of the private key, a replay is exact and needs no key,
//! which matters more here than a stable format.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use quorate_machine::{NodeId, Time, WallTime};
use serde::{Deserialize, Serialize};

/// The first bytes of a capsule.
pub const MAGIC: &[u8] = b"quorate flight recorder\n";
/// The version of the format around the machine's state and inputs.
pub const VERSION: u32 = 1;
/// The release of this program.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// What a capsule contains.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    /// The release that wrote the capsule.
    pub release: String,
    /// The machine's [name](crate::Recordable::NAME).
    pub machine: String,
    /// The node on which the machine ran.
    pub node: NodeId,
    /// The number of earlier steps, which the recorder had already discarded.
    pub discarded: u64,
    /// The number of steps in the capsule.
    pub steps: u64,
    /// How the last step ended.
    pub ending: Ending,
}

/// How a recording ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// It was captured on request. Holds the BLAKE3 hash of the running machine's state.
    State([u8; 32]),
    /// The last step panicked with this message.
    Panic(String),
}

/// The part of a step that is known before it runs.
#[derive(Serialize, Deserialize)]
pub(crate) struct StepHead {
    pub(crate) now: Time,
    pub(crate) wall: WallTime,
    #[serde(with = "postcard::fixint::le")]
    pub(crate) entropy: u64,
    /// Whether the host checked the machine's invariants after the step.
    pub(crate) check: bool,
}

/// The part of a step that is known after it has run.
#[derive(Serialize, Deserialize)]
pub(crate) struct StepTail<'a> {
    #[serde(serialize_with = "as_bytes")]
    pub(crate) key_results: &'a [u8],
    #[serde(with = "postcard::fixint::le")]
    pub(crate) effects: u32,
}

fn as_bytes<S: serde::Serializer>(bytes: &&[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

/// Why a capsule cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CapsuleError {
    /// The file does not start with [`MAGIC`].
    NotACapsule,
    /// The file has this format version.
    Version(u32),
    /// The file was truncated or changed.
    Damaged,
    /// This other release wrote the file.
    Release(String),
    /// The file is a recording of this unknown machine.
    Machine(String),
    /// The machine's state has another structure in this build.
    Layout,
}

impl fmt::Display for CapsuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = "replay it with the `quorate-sim` that was built with the recording node";
        match self {
            Self::NotACapsule => f.write_str("not a capsule of the flight recorder"),
            Self::Damaged => f.write_str(
                "the capsule is damaged or incomplete (its checksum does not match): copy or \
                 capture it again",
            ),
            Self::Version(version) => write!(
                f,
                "the capsule has format version {version}, but this program reads version \
                 {VERSION}: {advice}"
            ),
            Self::Release(release) => {
                write!(f, "Quorate {release} wrote the capsule, but this is {RELEASE}: {advice}")
            }
            Self::Machine(name) => {
                write!(f, "the capsule records an unknown state machine, `{name}`: {advice}")
            }
            Self::Layout => {
                write!(f, "the capsule's state has a different structure in this build: {advice}")
            }
        }
    }
}

impl std::error::Error for CapsuleError {}

/// A capsule whose version and checksum have been verified. Clones share its bytes.
#[derive(Clone)]
pub struct Capsule {
    header: Header,
    file: Arc<Vec<u8>>,
    /// The position of the state and the steps in `file`.
    body: Range<usize>,
}

impl Capsule {
    /// Reads the contents of a capsule file.
    ///
    /// # Errors
    ///
    /// If the file is not an intact capsule of this release.
    pub fn read(file: Vec<u8>) -> Result<Capsule, CapsuleError> {
        let rest = file.strip_prefix(MAGIC).ok_or(CapsuleError::NotACapsule)?;
        let (version, rest) = rest.split_first_chunk().ok_or(CapsuleError::Damaged)?;
        match u32::from_le_bytes(*version) {
            VERSION => {}
            other => return Err(CapsuleError::Version(other)),
        }
        let (rest, checksum) = rest.split_last_chunk::<32>().ok_or(CapsuleError::Damaged)?;
        let end = file.len() - checksum.len();
        if blake3::hash(&file[..end]) != *checksum {
            return Err(CapsuleError::Damaged);
        }
        let (header, body) = take::<Header>(rest).ok_or(CapsuleError::Damaged)?;
        if header.release != RELEASE {
            return Err(CapsuleError::Release(header.release));
        }
        Ok(Capsule { header, body: end - body.len()..end, file: Arc::new(file) })
    }

    /// Returns what the capsule contains.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.file[self.body.clone()]
    }
}

impl fmt::Debug for Capsule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Capsule").field("header", &self.header).finish_non_exhaustive()
    }
}

/// Encodes a capsule file from the first state and the encoded steps.
pub(crate) fn write(header: &Header, start: &impl Serialize, steps: &[Arc<[u8]>]) -> Vec<u8> {
    let mut file = [MAGIC, &VERSION.to_le_bytes()].concat();
    append(header, &mut file);
    append(start, &mut file);
    file.reserve_exact(steps.iter().map(|chunk| chunk.len()).sum::<usize>() + blake3::OUT_LEN);
    steps.iter().for_each(|chunk| file.extend_from_slice(chunk));
    let checksum = blake3::hash(&file);
    file.extend_from_slice(checksum.as_bytes());
    file
}

/// Returns the hash of a machine's state.
pub(crate) fn fingerprint(state: &impl Serialize) -> [u8; 32] {
    let mut bytes = Vec::new();
    append(state, &mut bytes);
    blake3::hash(&bytes).into()
}

/// Decodes the value at the start of `bytes`, and returns it with the remaining bytes.
pub(crate) fn take<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<(T, &'a [u8])> {
    postcard::take_from_bytes(bytes).ok()
}

pub(crate) fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("serializing to a Vec cannot fail");
}
