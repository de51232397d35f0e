//! Writing a new blob: its bytes are split into groups, hashed and written as they arrive.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_content::layout::{BLOCK_GROUPS, GROUP_BYTES, MAX_CONTENT_BYTES};
use quorate_store::hash::Hash;
use quorate_store::reference::{Reference, encrypt};
use quorate_store::tree;

use super::{BlobStore, GROUPS, NEW, Pin, SPACE_CHECK_GROUPS};
use crate::disk::files;

/// A blob's two temporary files. They are deleted on drop unless they have been renamed to their
/// final names.
#[derive(Debug)]
struct TempFiles {
    file: PathBuf,
    groups: PathBuf,
    installed: bool,
}

impl Drop for TempFiles {
    fn drop(&mut self) {
        if !self.installed {
            // If this fails, the next startup removes the files.
            let _ = files::remove(&self.file).and(files::remove(&self.groups));
        }
    }
}

/// Writer for a new blob. The blob's hash is known only after the last byte.
#[derive(Debug)]
pub struct BlobWriter {
    blob_store: Arc<BlobStore>,
    paths: TempFiles,
    file: File,
    groups: File,
    key: Option<[u8; 32]>,
    /// Buffered bytes of the current group, which is incomplete or may be the last one.
    buffer: Vec<u8>,
    written: u32,
    /// Hashes of the groups in the current block. `blocks` has the hashes of the earlier blocks.
    of_block: Vec<Hash>,
    blocks: Vec<Hash>,
}

impl BlobWriter {
    /// Starts a new blob. If `key` is given, the blob is encrypted with it; the key must never have
    /// been used before.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn begin(blob_store: Arc<BlobStore>, key: Option<[u8; 32]>) -> io::Result<BlobWriter> {
        blob_store.has_room(0)?;
        let number = blob_store.next_new.fetch_add(1, Ordering::Relaxed);
        let path = blob_store.dir.join(format!("{NEW}{number}"));
        let paths = TempFiles { groups: path.with_extension(GROUPS), file: path, installed: false };
        let (file, groups) = (files::create(&paths.file)?, files::create(&paths.groups)?);
        let (rest, of_block, blocks) = (Vec::new(), Vec::new(), Vec::new());
        Ok(BlobWriter {
            blob_store,
            paths,
            file,
            groups,
            key,
            buffer: rest,
            written: 0,
            of_block,
            blocks,
        })
    }

    /// Appends bytes to the blob.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, if the disk is full, or if the blob would exceed the maximum size.
    pub fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.buffer.len() == GROUP_BYTES as usize {
                self.add_group()?;
            }
            let (now, later) =
                bytes.split_at(bytes.len().min(GROUP_BYTES as usize - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Hashes and writes the buffered group. The group must be finished, and must not be the blob's
    /// only one.
    fn add_group(&mut self) -> io::Result<()> {
        let offset = u64::from(self.written) * GROUP_BYTES;
        if offset + self.buffer.len() as u64 > MAX_CONTENT_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if self.written.is_multiple_of(SPACE_CHECK_GROUPS) {
            self.blob_store.has_room(0)?;
        }
        if let Some(key) = &self.key {
            encrypt(key, self.written.into(), &mut self.buffer);
        }
        if self.of_block.len() == BLOCK_GROUPS as usize {
            self.end_block()?;
        }
        self.of_block.push(tree::above(&self.buffer, offset));
        self.file.write_all_at(&self.buffer, offset)?;
        self.written += 1;
        self.buffer.clear();
        Ok(())
    }

    fn end_block(&mut self) -> io::Result<()> {
        self.write_hashes()?;
        self.blocks.push(tree::join_all(&self.of_block, false));
        self.of_block.clear();
        Ok(())
    }

    fn write_hashes(&self) -> io::Result<()> {
        let list: Vec<u8> = self.of_block.iter().flat_map(|hash| hash.0).collect();
        self.groups.write_all_at(&list, self.blocks.len() as u64 * u64::from(BLOCK_GROUPS) * 32)
    }

    /// Completes the blob. It is durable when this returns, and is retained at least until the pin
    /// is dropped.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if no bytes were written.
    pub fn finish(mut self) -> io::Result<(Reference, Pin)> {
        let bytes = u64::from(self.written) * GROUP_BYTES + self.buffer.len() as u64;
        if bytes == 0 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "a blob must have at least one byte",
            ));
        }
        let is_one = self.written == 0;
        if is_one {
            if let Some(key) = &self.key {
                encrypt(key, 0, &mut self.buffer);
            }
            self.file.write_all_at(&self.buffer, 0)?;
            self.of_block.push(Hash::of(&self.buffer));
        } else {
            self.add_group()?;
        }
        let content = if self.blocks.is_empty() {
            self.write_hashes()?;
            tree::join_all(&self.of_block, true)
        } else {
            self.end_block()?;
            tree::join_all(&self.blocks, true)
        };
        let reference = Reference { content, bytes, key: self.key };
        let pin = self.blob_store.pin(content);
        self.file.sync_all()?;
        self.groups.sync_all()?;
        // The blob may already exist. Replacing it is harmless, because the bytes are identical.
        self.blob_store.install((&self.paths.file, &self.paths.groups), content, bytes)?;
        self.paths.installed = true;
        Ok((reference, pin))
    }
}
