//! Page comparison between nodes: one node sends the checksums of its pages, and the other replies
//! with the differing pages as a single change. Each transfer uses its own stream and gathers the
//! pages outside the file thread, so that it delays no commit.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use quorate_core::replication::{Change, History};
use quorate_database::{Gathered, Pages, ltx, replica};
use quorate_platform::sys::Sender;
use quorate_runtime_tokio::net::frame::{decode, encode};
use quorate_runtime_tokio::net::streams::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::job::Job;
use super::mark::fetched;
use super::run_job;

/// Maximum number of pages in a database. At 16 TiB with the usual page size, the checksums alone
/// would not fit in memory.
const MAX_PAGES: u32 = 1 << 28;
/// Maximum size of an encoded history, in bytes.
const MAX_HISTORY: u32 = 1 << 20;
/// Size of a transfer chunk, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

const MB: u64 = 1_000_000;
/// Number of chunks that are prepared ahead of sending.
const QUEUED_CHUNKS: usize = 4;

/// Returns the free and total bytes of the file system that contains, or will contain, `path`.
pub(super) fn disk_space(path: &Path) -> Option<(u64, u64)> {
    let above = path.ancestors().skip(1);
    let disk = above.filter_map(|above| statvfs(above).ok()).next()?;
    #[allow(
        clippy::unnecessary_cast,
        reason = "the width of these integers differs between platforms"
    )]
    let bytes = |blocks| blocks as u64 * disk.fragment_size() as u64;
    Some((bytes(disk.blocks_available()), bytes(disk.blocks())))
}

/// Fails if the disk has too little free space for the database to grow to `size` bytes.
fn check_free_space(path: &Path, size: u64) -> io::Result<()> {
    let existing_size = fs::metadata(path).map_or(0, |file| file.len());
    let Some((free, _)) = disk_space(path) else { return Ok(()) };
    let lacks = size.saturating_sub(existing_size);
    if lacks <= free {
        return Ok(());
    }
    let (lacks, free) = (lacks.div_ceil(MB), free / MB);
    let what = format!("no space left: {lacks} MB more are needed, and {free} MB are free");
    Err(io::Error::new(io::ErrorKind::StorageFull, what))
}

/// Fetches the pages in which a peer's database differs from the one at `path`, whose checksums are
/// given. Reports progress to `report`.
pub(crate) async fn fetch(
    stream: Stream,
    Pages { size, sums }: Pages,
    (folder, path): (&Path, &Path),
    report: impl Fn(String),
) -> io::Result<(Change, History)> {
    let mut stream = stream.in_bulk();
    let mut request = Vec::with_capacity(8 + 8 * sums.len());
    request.extend(size.to_le_bytes());
    request.extend((sums.len() as u32).to_le_bytes());
    sums.iter().for_each(|sum| request.extend(sum.to_le_bytes()));
    stream.write_all(&request).await?;
    let length = stream.read_u32_le().await?;
    if length > MAX_HISTORY {
        return Err(io::Error::other("the peer's history is too long"));
    }
    let mut history = vec![0; length as usize];
    stream.read_exact(&mut history).await?;
    let history: History = decode(&history).map_err(io::Error::other)?;
    let mut begin = vec![0; ltx::HEADER];
    stream.read_exact(&mut begin).await?;
    let header = ltx::Decoder::new(&begin[..])?.header();
    let size = u64::from(header.pages) * u64::from(header.page_size);
    check_free_space(path, size)?;
    let path = fetched(folder, history.stand().position.checksum);
    let temp_path = path.with_extension("tmp");
    let mut file = File::create(&temp_path)?;
    file.write_all(&begin)?;
    let (mut part, mut come) = (vec![0; CHUNK_BYTES], 0);
    loop {
        let length = stream.read(&mut part).await?;
        if length == 0 {
            break;
        }
        let before = come / MB;
        come += length as u64;
        if come / MB > before {
            let (come, size) = (come / MB, size.div_ceil(MB));
            report(format!("copying: received {come} MB (compressed) of a {size} MB database"));
        }
        (file, part) = spawn_blocking(move || {
            file.write_all(&part[..length])?;
            Ok::<_, io::Error>((file, part))
        })
        .await??;
    }
    let (change_id, folder) = (history.stand(), folder.to_owned());
    let keep = move || {
        file.sync_all()?;
        let header = replica::check(BufReader::new(File::open(&temp_path)?))?;
        if header.checksum != change_id.position.checksum {
            return Err(io::Error::other(
                "the pages that the peer sent do not match its announced checksum",
            ));
        }
        fs::rename(&temp_path, &path)?;
        File::open(folder)?.sync_all()
    };
    spawn_blocking(keep).await??;
    Ok((Change { stand: change_id, body: Bytes::new() }, history))
}

/// A writer that passes each chunk to the sending task.
struct ChunkWriter(mpsc::Sender<Vec<u8>>);

impl Write for ChunkWriter {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        tokio::runtime::Handle::current()
            .block_on(self.0.send(part.to_vec()))
            .map_err(broken_pipe)?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends a peer the pages that differ from its own, gathering them in the temporary file `scratch_path`. If
/// the current checksums are given in `now`, only the differing pages are read.
pub(super) async fn serve(
    stream: Stream,
    jobs: &Sender<Job>,
    (scratch_path, path): (PathBuf, &Path),
    now: Option<Pages>,
) -> io::Result<()> {
    let mut stream = stream.in_bulk();
    let (size, count) = (stream.read_u32_le().await?, stream.read_u32_le().await?);
    if count > MAX_PAGES {
        return Err(io::Error::other("the peer's database has too many pages"));
    }
    let mut sums = Vec::new();
    for _ in 0..count {
        sums.push(stream.read_u64_le().await?);
    }
    let theirs = Pages { size, sums };
    let path = path.to_owned();
    let gather = move || {
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(true).open(&scratch_path)?;
        fs::remove_file(&scratch_path)?;
        Gathered::among(&path, theirs, now.as_ref(), file)
    };
    let gathered = spawn_blocking(gather).await??;
    let complete = run_job(jobs, |reply| Job::Complete(gathered, reply)).await;
    let (gathered, history) = complete.map_err(io::Error::other)?;
    let mut encoded = Vec::new();
    encode(&history, &mut encoded);
    stream.write_u32_le(encoded.len() as u32).await?;
    stream.write_all(&encoded).await?;
    let (parts, mut ready) = mpsc::channel(QUEUED_CHUNKS);
    let write =
        move || gathered.write(BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(parts)))?.flush();
    let written = spawn_blocking(write);
    while let Some(part) = ready.recv().await {
        stream.write_all(&part).await?;
    }
    written.await??;
    stream.shutdown().await
}
