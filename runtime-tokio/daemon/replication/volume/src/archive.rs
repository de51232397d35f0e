//! Converts between views, [archives](quorate_volume::archive) and plain images.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_volume::archive::{self, END_BYTES, LENGTH_BYTES, MAGIC, MAX_PATCH_BYTES};
use quorate_volume::ext4::Superblock;
use quorate_volume::{BLOCK_BYTES, Patch, checksum};

use crate::files::read_padded;
use crate::host::Failure;
use crate::kernel;
use crate::view::View;

/// Why an archive or an image was not written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The replica cannot be read.
    #[error(transparent)]
    Replica(#[from] Failure),
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The archive does not match its checksums.
    #[error("the volume's backup is damaged or incomplete: use another")]
    Damaged,
    /// The source is neither an archive nor an image.
    #[error("it is neither a volume's backup nor an ext4 image")]
    Foreign,
}

/// Returns the size of the archive of `view`, or of its increment since `base`, in bytes.
pub fn size(view: &View, base: Option<&View>) -> Result<u64, Failure> {
    let mut bytes = (END_BYTES + base.map_or(MAGIC.len(), |_| 0)) as u64;
    view.for_each_change(base, |blocks| {
        bytes += archive::frame_bytes(&blocks);
        Ok::<(), Failure>(())
    })?;
    Ok(bytes)
}

/// Writes the archive of `view`, or its increment since `base`.
pub fn write(view: &View, base: Option<&View>, output: &mut dyn Write) -> Result<(), ArchiveError> {
    if base.is_none() {
        output.write_all(MAGIC)?;
    }
    for_each_patch(view, base, |patch| output.write_all(&archive::frame(&patch)))?;
    Ok(output.write_all(&archive::end(view.root()?))?)
}

fn for_each_patch(
    view: &View,
    base: Option<&View>,
    mut visit: impl FnMut(Patch) -> io::Result<()>,
) -> Result<(), ArchiveError> {
    view.for_each_change(base, |blocks| {
        Ok(visit(view.read(blocks.into_iter().map(|(block, _)| block).collect())?)?)
    })
}

/// Writes a view to the empty file `image`.
pub fn write_image(view: &View, image: &File) -> Result<(), ArchiveError> {
    for_each_patch(view, None, |patch| apply(image, &patch))?;
    finish(image)
}

/// Returns whether the file at `path` is an archive.
pub fn is_archive(path: &Path) -> io::Result<bool> {
    let mut start = [0; MAGIC.len()];
    read_padded(&File::open(path)?, 0, &mut start)?;
    Ok(start == *MAGIC)
}

/// Writes the contents of `source`, which is an archive or an image, to the empty file `image`.
pub fn extract(source: &File, image: &File) -> Result<(), ArchiveError> {
    let mut first = [0; BLOCK_BYTES];
    read_padded(source, 0, &mut first)?;
    if first.starts_with(MAGIC) {
        extract_archive(&mut BufReader::new(source), image)?;
    } else {
        let superblock = Superblock::read(&first).ok_or(ArchiveError::Foreign)?;
        if source.metadata()?.len() < superblock.bytes {
            return Err(ArchiveError::Damaged);
        }
        copy_sparse(source, image, superblock.bytes)?;
    }
    finish(image)
}

fn extract_archive(input: &mut BufReader<&File>, image: &File) -> Result<(), ArchiveError> {
    let mut read = |bytes: usize| {
        let mut buffer = vec![0; bytes];
        match input.read_exact(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(ArchiveError::Damaged)
            }
            read => Ok((read.map(|()| buffer)?, input.fill_buf()?.is_empty())),
        }
    };

    read(MAGIC.len())?;
    let mut root = 0_u64;
    let mut is_increment = false;
    loop {
        let (length, _) = read(LENGTH_BYTES)?;
        let length = u32::from_le_bytes(length.try_into().expect("it has four bytes")) as usize;
        if length == 0 {
            match read(END_BYTES - LENGTH_BYTES)? {
                (stated, _) if stated != root.to_le_bytes() => return Err(ArchiveError::Damaged),
                (_, true) => return Ok(()),
                (_, false) => is_increment = true,
            }
            continue;
        }

        let (bytes, _) = read(length.min(MAX_PATCH_BYTES))?;
        let patch = Patch::decode(bytes.into()).filter(|patch| patch.damaged().next().is_none());
        let patch = patch.ok_or(ArchiveError::Damaged)?;

        // The root is the sum of all blocks' checksums, so each block replaces its old term.
        for (block, sum, _) in patch.blocks() {
            let mut old = [0; BLOCK_BYTES];
            if is_increment {
                read_padded(image, offset_of(block), &mut old)?;
            }
            root = root.wrapping_sub(checksum(block, &old)).wrapping_add(sum);
        }
        apply(image, &patch)?;
    }
}

fn offset_of(block: u32) -> u64 {
    u64::from(block) * BLOCK_BYTES as u64
}

fn apply(image: &File, patch: &Patch) -> io::Result<()> {
    patch.blocks().try_for_each(|(block, _, data)| match data.is_empty() {
        true => kernel::punch(image, offset_of(block)..offset_of(block + 1)),
        false => image.write_all_at(&data, offset_of(block)),
    })
}

fn copy_sparse(source: &File, image: &File, bytes: u64) -> io::Result<()> {
    const PIECE_BYTES: usize = 16 * BLOCK_BYTES;
    let mut piece = vec![0; PIECE_BYTES];
    let mut offset = 0;
    loop {
        offset = match rustix::fs::seek(source, rustix::fs::SeekFrom::Data(offset)) {
            Err(rustix::io::Errno::NXIO) => return Ok(()),
            Ok(found) if found >= bytes => return Ok(()),
            found => found?,
        };
        read_padded(source, offset, &mut piece)?;
        if piece.iter().any(|byte| *byte != 0) {
            image.write_all_at(&piece, offset)?;
        }
        offset += PIECE_BYTES as u64;
    }
}

/// Gives an image the length of its file system.
fn finish(image: &File) -> Result<(), ArchiveError> {
    let mut first = [0; BLOCK_BYTES];
    read_padded(image, 0, &mut first)?;
    Ok(image.set_len(Superblock::read(&first).ok_or(ArchiveError::Foreign)?.bytes)?)
}
