//! `quorate store snapshot`: saves and loads a store's state at its base checkpoint.
//!
//! The file is a sequence of frames in the wire format: a format marker, the checkpoint with its
//! signatures, and then the entries in order. Loading verifies all of them, and that the file is
//! complete.

use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use indicatif::ProgressBar;
use quorate_runtime_tokio::net::frame::{MAX_FRAME_BYTES, seal};

use super::destination::{Destination, Readers};
use super::input::open;
use super::output::Output;
use super::progress::bar;
use quorate_control::operations::store::{
    SnapshotEnd, SnapshotLoad, SnapshotLoadedDoc, SnapshotPartDoc, SnapshotSave, SnapshotSavedDoc,
    SnapshotTakenDoc,
};
use quorate_control::protocol::{Blob, Code, Failure};
use quorate_control::session::Session;

/// The format marker in the first frame.
const FORMAT: &[u8] = b"quorate snapshot 1";

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SnapshotCommand {
    /// Save the store's state at its latest checkpoint to a file
    Save {
        /// The file to write; `-` writes standard output
        file: PathBuf,
    },
    /// Load a snapshot, so that a new or wiped node only has to sync later changes
    Load {
        /// The snapshot file; `-` reads standard input
        file: PathBuf,
    },
}

pub(super) async fn run(
    data: &Path,
    command: SnapshotCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut session = Session::open_soon(data, false).await?;
    let closed = match &command {
        SnapshotCommand::Save { file } => {
            let saved = save(file, &mut session).await;
            let closed = session.close().await;
            saved?.map(|saved| output.print(saved)).transpose()?;
            closed
        }
        SnapshotCommand::Load { file } => {
            let loaded = load(file, &mut session).await;
            let closed = session.close().await;
            output.print(loaded?)?;
            closed
        }
    };
    output.end().and(closed)
}

/// Writes the snapshot. Returns `None` if it went to stdout, where no summary may be printed.
async fn save(path: &Path, session: &mut Session) -> Result<Option<SnapshotSavedDoc>, Failure> {
    session.ask(SnapshotSave).await?;
    let Some(mut reply) = session.next().await? else { return Err(no_answer()) };
    let cannot = |error: io::Error| io_failure(path, &error);
    let file = Destination::open(path, Readers::Nobody).map_err(cannot)?;
    let is_stdout = file.is_stdout;
    let mut file = BufWriter::new(file);
    let (mut bytes, mut entries) = (0, 0);
    let mut put = |part: &[u8]| {
        let frame = seal(|out| out.extend_from_slice(part)).map_err(io::Error::other)?;
        bytes += frame.len() as u64;
        file.write_all(&frame)
    };
    put(FORMAT).map_err(cannot)?;
    loop {
        if let Some(SnapshotPartDoc { part, of }) = reply.take() {
            put(&part.0).map_err(cannot)?;
            entries = of;
        }
        match session.next().await? {
            Some(next) => reply = next,
            None => break,
        }
    }
    let file = file.into_inner().map_err(|error| cannot(error.into_error()))?;
    file.finish().map_err(cannot)?;
    let file = path.display().to_string();
    Ok((!is_stdout).then_some(SnapshotSavedDoc { file, entries, bytes }))
}

async fn load(path: &Path, session: &mut Session) -> Result<SnapshotLoadedDoc, Failure> {
    let (file, bytes) = open(path)?;
    let bar = bar(bytes);
    let mut file = BufReader::new(file);
    let refused = |why: &str| named(path, Failure::refused(why));
    let is_one = matches!(frame(&mut file), Ok(Some(first)) if first == FORMAT);
    if !is_one {
        return Err(refused("not a store snapshot, or written by a newer version"));
    }
    let mut taken = None;
    let loaded = load_parts(path, &mut file, session, &bar, &mut taken).await;
    if loaded.is_err() && taken.is_some() {
        // End the load so that the node resumes syncing with its peers. The error is returned
        // below.
        if session.ask(SnapshotEnd).await.is_ok() {
            let _ = session.next().await;
        }
    }
    let entries = loaded?;
    bar.finish_and_clear();
    Ok(SnapshotLoadedDoc { file: path.display().to_string(), entries })
}

/// Sends all frames to the node. Once the node has accepted the first, `taken` holds the number of
/// entries received and the total.
async fn load_parts(
    path: &Path,
    file: &mut impl Read,
    session: &mut Session,
    bar: &ProgressBar,
    taken: &mut Option<(u64, u64)>,
) -> Result<u64, Failure> {
    let refused = |why: &str| named(path, Failure::refused(why));
    loop {
        if let Some((entries, _)) = taken.filter(|(entries, of)| entries == of) {
            return Ok(entries);
        }
        let part = match frame(file) {
            Ok(Some(part)) => part,
            Ok(None) => return Err(refused("the file is truncated")),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                return Err(refused("the file is truncated"));
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                return Err(refused("the file is damaged"));
            }
            Err(error) => return Err(io_failure(path, &error)),
        };
        bar.inc(part.len() as u64);
        session.ask(SnapshotLoad { part: Blob(part) }).await?;
        while let Some(reply) = session.next().await.map_err(|why| named(path, why))? {
            if let Some(SnapshotTakenDoc { entries, of }) = reply.take() {
                *taken = Some((entries, of));
            }
        }
    }
}

/// Reads the next frame. Returns `None` at the end of the file.
fn frame(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    let read = file.read(&mut length)?;
    if read == 0 {
        return Ok(None);
    }
    file.read_exact(&mut length[read..])?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::new(ErrorKind::InvalidData, "the file is damaged"));
    }
    let mut frame = Vec::new();
    file.take(length as u64).read_to_end(&mut frame)?;
    if frame.len() == length { Ok(Some(frame)) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

fn named(path: &Path, why: Failure) -> Failure {
    let message = format!("{}: {why}; nothing was changed", path.display());
    Failure { message, ..why }
}

fn no_answer() -> Failure {
    Failure::failed("the node sent no reply")
}

fn io_failure(path: &Path, error: &io::Error) -> Failure {
    let code = match error.kind() {
        ErrorKind::NotFound => Code::NotFound,
        _ => Code::Failed,
    };
    Failure::new(code, format!("{}: {error}", path.display()))
}
