//! A device that shows a view, and keeps what is written to it in a temporary file. Mounting a past
//! state needs that, because the kernel replays its journal.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, PoisonError};

use quorate_volume::{BLOCK_BYTES, LEAF_BLOCKS};

use crate::answers::Answer;
use crate::device::{Device, Refusal};
use crate::files::read_padded;
use crate::view::View;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A writable copy of a view.
#[derive(Debug)]
pub struct Scratch {
    view: View,
    file: File,
    /// The blocks that `file` has. Invariant: each is whole there, at its own offset.
    written: Mutex<BTreeSet<u32>>,
}

fn blocks_of(offset: u64, bytes: usize) -> Vec<u32> {
    ((offset / BLOCK) as u32..(offset + bytes as u64).div_ceil(BLOCK) as u32).collect()
}

fn scratch_failed(error: std::io::Error) -> Refusal {
    Refusal::Scratch(error.to_string())
}

impl Scratch {
    /// `file` must be empty.
    #[must_use]
    pub fn new(view: View, file: File) -> Scratch {
        Scratch { view, file, written: Mutex::default() }
    }

    fn read_blocks(&self, written: &BTreeSet<u32>, blocks: &[u32]) -> Result<Vec<u8>, Refusal> {
        let mut all = Vec::with_capacity(blocks.len() * BLOCK_BYTES);
        for run in blocks.chunk_by(|left, right| left / LEAF_BLOCKS == right / LEAF_BLOCKS) {
            for (block, _, data) in self.view.read(run.to_vec())?.blocks() {
                let start = all.len();
                all.extend_from_slice(&data);
                all.resize(start + BLOCK_BYTES, 0);
                if written.contains(&block) {
                    let offset = u64::from(block) * BLOCK;
                    read_padded(&self.file, offset, &mut all[start..]).map_err(scratch_failed)?;
                }
            }
        }
        Ok(all)
    }

    fn store(&self, offset: u64, data: &[u8]) -> Result<(), Refusal> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let blocks = blocks_of(offset, data.len());
        let mut whole = self.read_blocks(&written, &blocks)?;
        whole[(offset % BLOCK) as usize..][..data.len()].copy_from_slice(data);
        self.file.write_all_at(&whole, offset / BLOCK * BLOCK).map_err(scratch_failed)?;
        written.extend(blocks);
        Ok(())
    }
}

impl Device for Scratch {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Refusal> {
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let whole = self.read_blocks(&written, &blocks_of(offset, buffer.len()))?;
        buffer.copy_from_slice(&whole[(offset % BLOCK) as usize..][..buffer.len()]);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8], answer: Answer) {
        answer(self.store(offset, data).is_ok());
    }

    fn discard(&self, range: Range<u64>) -> Result<(), Refusal> {
        let zeros = |start: u64| vec![0; (range.end - start).min(256 * BLOCK) as usize];
        range
            .clone()
            .step_by(256 * BLOCK_BYTES)
            .try_for_each(|start| self.store(start, &zeros(start)))
    }

    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }
}
