//! Page comparison between nodes: one node sends the checksums of its pages, and the other replies
//! with the differing pages as a single change. Each transfer uses its own stream and gathers the
//! pages outside the file thread, so that it delays no commit.
//!
//! Most of a large difference is sent ahead as a [`Draft`], if the request ends with
//! [`ACCEPTS_DRAFTS`]. Earlier versions take that for the checksum of one more page.

use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nix::sys::statvfs::statvfs;
use quorate_core::replication::{Change, History};
use quorate_database::{Draft, Gathered, PacedFile, Pages, ltx, replica};
use quorate_platform::fs;
use quorate_platform::sys::Sender;
use quorate_runtime_tokio::net::frame::{decode, encode};
use quorate_runtime_tokio::net::streams::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::job::Job;
use super::staged::{self, MAX_SEGMENT_BYTES, Staged};
use super::{mark, run_job};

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
/// No page has this checksum, because its highest bit is clear.
const ACCEPTS_DRAFTS: u64 = 0x6472_6166_7473;
/// Precedes each segment of a draft, in place of the history's length.
const SEGMENT: u32 = u32::MAX;
/// A difference of up to this many bytes needs no draft.
const MAX_UNDRAFTED_BYTES: u64 = 4 << 20;
/// Maximum number of drafts in a transfer. Each has the pages that changed during the one before.
const MAX_DRAFTS: usize = 4;
/// Maximum time without progress, after which a transfer fails.
pub(crate) const MAX_PATIENCE: Duration = Duration::from_secs(600);

/// Counts page requests, to give each a unique temporary file.
static REQUESTS: AtomicU64 = AtomicU64::new(0);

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
    let lacks = lacks.div_ceil(MB);
    let free = free / MB;
    let what = format!("no space left: {lacks} MB more are needed, and {free} MB are free");
    Err(io::Error::new(io::ErrorKind::StorageFull, what))
}

/// A stream on which no read or write may take longer than `patience`.
struct Transfer {
    stream: Stream,
    patience: Duration,
}

impl Transfer {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            timeout(self.patience, self.stream.write_all(chunk)).await??;
        }
        Ok(())
    }

    /// Reads `length` bytes, or fewer if the stream ends.
    async fn read_up_to(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            match timeout(self.patience, self.stream.read(&mut bytes[filled..])).await?? {
                0 => break,
                read => filled += read,
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }

    async fn read(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let bytes = Some(self.read_up_to(length).await?).filter(|bytes| bytes.len() == length);
        bytes.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    async fn read_u32(&mut self) -> io::Result<u32> {
        timeout(self.patience, self.stream.read_u32_le()).await?
    }

    /// Sends what `produce` writes on another thread, a few chunks ahead.
    async fn send<T: Send + 'static>(
        &mut self,
        produce: impl FnOnce(ChunkWriter) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (chunks, mut ready) = mpsc::channel(QUEUED_CHUNKS);
        let produced = spawn_blocking(move || produce(ChunkWriter(chunks)));
        while let Some(chunk) = ready.recv().await {
            self.write(&chunk).await?;
        }
        produced.await?
    }
}

/// Returns the size of the database that `change` leads to, unless the one at `path` cannot grow
/// to it.
fn admit(change: &[u8], path: &Path) -> io::Result<u64> {
    let header = ltx::Decoder::new(change)?.header();
    let size = u64::from(header.pages) * u64::from(header.page_size);
    check_free_space(path, size).map(|()| size)
}

fn progress(received: u64, size: u64) -> String {
    let received = received / MB;
    let size = size.div_ceil(MB);
    format!("copying: received {received} MB (compressed) of a {size} MB database")
}

/// Fetches the pages in which a peer's database differs from the one at `path`, whose checksums are
/// given. Reports progress to `report`, and fails if there is none for `patience`.
pub(crate) async fn fetch(
    stream: Stream,
    pages: Pages,
    (folder, path): (&Path, &Path),
    patience: Duration,
    report: impl Fn(String),
) -> io::Result<(Change, History)> {
    let mut transfer = Transfer { stream: stream.in_bulk(), patience };

    let fetched = async {
        let (history, received) =
            receive_drafts(&mut transfer, pages, (folder, path), &report).await?;
        let stand = history.stand();
        let file = mark::fetched(folder, stand.position.checksum);
        let temp_path = folder.join("fetched.tmp");
        receive_change(&mut transfer, (&temp_path, path), received, &report).await?;

        let folder = folder.to_owned();
        let keep = move || {
            let header = replica::check(BufReader::new(fs::open(&temp_path)?))?;
            if header.checksum != stand.position.checksum {
                let what = "the pages that the peer sent do not match its announced checksum";
                return Err(io::Error::other(what));
            }
            fs::rename(&temp_path, &file)?;
            fs::open(folder)?.sync_all()
        };
        spawn_blocking(keep).await??;
        Ok((Change { stand, body: Bytes::new() }, history))
    };

    // What has arrived so far is given up, so that it does not keep the disk full.
    let fetched: io::Result<_> = fetched.await;
    if fetched.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull) {
        let files = [staged::path(folder), folder.join("fetched.tmp")];
        spawn_blocking(move || files.iter().try_for_each(|file| mark::remove(file))).await??;
    }
    fetched
}

/// Sends the request, and stores the segments that precede the history. Returns the history, and
/// the size of all stored segments.
async fn receive_drafts(
    transfer: &mut Transfer,
    mut pages: Pages,
    (folder, path): (&Path, &Path),
    report: &impl Fn(String),
) -> io::Result<(History, u64)> {
    let folder = folder.to_owned();
    let resume = move || Staged::resume(&folder, &mut pages).map(|staged| (staged, pages));
    let (staged, Pages { size, sums }) = spawn_blocking(resume).await??;

    let mut request = Vec::with_capacity(16 + 8 * sums.len());
    request.extend(size.to_le_bytes());
    request.extend((sums.len() as u32 + 1).to_le_bytes());
    sums.iter().chain([&ACCEPTS_DRAFTS]).for_each(|sum| request.extend(sum.to_le_bytes()));
    transfer.write(&request).await?;

    // One segment is written while the next arrives.
    let mut writing = spawn_blocking(move || Ok::<_, io::Error>(staged));
    let length = loop {
        let length = match transfer.read_u32().await? {
            SEGMENT => transfer.read_u32().await?,
            length => break length,
        };
        if length > MAX_SEGMENT_BYTES {
            return Err(io::Error::other("the peer's segment is too long"));
        }
        let segment = transfer.read(length as usize).await?;
        let staged = writing.await??;
        report(progress(staged.bytes + u64::from(length), admit(&segment, path)?));
        writing = spawn_blocking(move || staged.append(&segment));
    };

    if length > MAX_HISTORY {
        return Err(io::Error::other("the peer's history is too long"));
    }
    let history = decode(&transfer.read(length as usize).await?).map_err(io::Error::other)?;

    let staged = writing.await??;
    let received = staged.bytes;
    spawn_blocking(move || staged.finish()).await??;
    Ok((history, received))
}

/// Stores the rest of the stream durably in the file `to`.
async fn receive_change(
    transfer: &mut Transfer,
    (to, path): (&Path, &Path),
    mut received: u64,
    report: &impl Fn(String),
) -> io::Result<()> {
    let mut chunk = transfer.read(ltx::HEADER).await?;
    let size = admit(&chunk, path)?;
    let to = to.to_owned();

    // A cancelled transfer may still write to its own file.
    let create = move || mark::remove(&to).and_then(|()| fs::create_new(&to));
    let mut file = PacedFile::new(spawn_blocking(create).await??);

    while !chunk.is_empty() {
        let before = received / MB;
        received += chunk.len() as u64;
        if received / MB > before {
            report(progress(received, size));
        }
        let writing = spawn_blocking(move || file.write_all(&chunk).map(|()| file));
        chunk = transfer.read_up_to(CHUNK_BYTES).await?;
        file = writing.await??;
    }

    spawn_blocking(move || file.finish().map(drop)).await?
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

/// Reads the checksums of a peer's pages, and whether it accepts drafts.
async fn read_request(transfer: &mut Transfer) -> io::Result<(Pages, bool)> {
    let size = transfer.read_u32().await?;
    let count = transfer.read_u32().await?;
    if count > MAX_PAGES {
        return Err(io::Error::other("the peer's database has too many pages"));
    }
    let mut sums = Vec::new();
    while sums.len() < count as usize {
        let bytes = transfer.read(CHUNK_BYTES.min(8 * (count as usize - sums.len()))).await?;
        sums.extend(bytes.as_chunks::<8>().0.iter().map(|sum| u64::from_le_bytes(*sum)));
    }
    let accepts_drafts = sums.pop_if(|last| *last == ACCEPTS_DRAFTS).is_some();
    Ok((Pages { size, sums }, accepts_drafts))
}

/// Sends a peer the pages of the database at `path` that differ from its own. The last of them are
/// gathered in a temporary file in `folder`.
pub(super) async fn serve(
    stream: Stream,
    jobs: &Sender<Job>,
    folder: &Path,
    path: &Path,
) -> io::Result<()> {
    let mut transfer = Transfer { stream: stream.in_bulk(), patience: MAX_PATIENCE };
    let (mut theirs, accepts_drafts) = read_request(&mut transfer).await?;

    let mut now = run_job(jobs, Job::Sums).await.map_err(io::Error::other)?;
    for _ in 0..MAX_DRAFTS {
        if !accepts_drafts || theirs.lacks(&now) <= MAX_UNDRAFTED_BYTES {
            break;
        }
        let path = path.to_owned();
        let draft = move |mut out: ChunkWriter| {
            let mut draft = Draft::new(&path, theirs, now)?;
            while let Some(segment) = draft.segment()? {
                let length = (segment.len() as u32).to_le_bytes();
                out.write_all(&[&SEGMENT.to_le_bytes()[..], &length, &segment].concat())?;
            }
            Ok(draft.into_theirs())
        };
        theirs = transfer.send(draft).await?;
        now = run_job(jobs, Job::Sums).await.map_err(io::Error::other)?;
    }

    let scratch_path = folder.join(format!("sent-{}", REQUESTS.fetch_add(1, Ordering::Relaxed)));
    let path = path.to_owned();
    let gather = move || {
        let file = fs::create(&scratch_path)?;
        fs::remove_file(&scratch_path)?;
        Gathered::among(&path, theirs, Some(&now), file)
    };
    let gathered = spawn_blocking(gather).await??;

    let complete = run_job(jobs, |reply| Job::Complete(gathered, reply)).await;
    let (gathered, history) = complete.map_err(io::Error::other)?;
    let mut encoded = Vec::new();
    encode(&history, &mut encoded);
    transfer.write(&[&(encoded.len() as u32).to_le_bytes()[..], &encoded].concat()).await?;

    let write = move |out| gathered.write(BufWriter::with_capacity(CHUNK_BYTES, out))?.flush();
    transfer.send(write).await?;
    transfer.stream.shutdown().await
}
