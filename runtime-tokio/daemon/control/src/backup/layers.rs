//! Finds the layers in the archive of an image, which is a tar file.
//!
//! A backup cuts its chunks where a layer begins and ends. So an unchanged layer has the same chunks
//! in every version of an image, wherever the engine puts it. A mistake here only costs space.

const BLOCK_BYTES: usize = 512;
/// Smaller files are not worth a chunk of their own.
const MIN_LAYER_BYTES: u64 = 64 << 10;

/// The position in an archive.
#[derive(Debug, Default)]
pub(super) struct Layers {
    /// The part of the next header that has arrived.
    header: Vec<u8>,
    /// The bytes that are left of the current file, with its padding.
    left: u64,
    is_layer: bool,
}

impl Layers {
    /// Consumes `bytes` up to the next place where a layer begins or ends, and returns that offset.
    pub(super) fn next_boundary(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            if self.left > 0 {
                let skipped = self.left.min(rest.len() as u64);
                self.left -= skipped;
                at += skipped as usize;
                if self.left == 0 && self.is_layer {
                    return Some(at);
                }
                continue;
            }

            let taken = rest.len().min(BLOCK_BYTES - self.header.len());
            self.header.extend_from_slice(&rest[..taken]);
            at += taken;
            if self.header.len() == BLOCK_BYTES {
                self.left = file_bytes(&self.header).next_multiple_of(BLOCK_BYTES as u64);
                self.is_layer = self.left >= MIN_LAYER_BYTES;
                self.header.clear();
                if self.is_layer {
                    return Some(at);
                }
            }
        }
        None
    }
}

/// Returns the length in a header, or 0 for any other block.
fn file_bytes(block: &[u8]) -> u64 {
    let digits = str::from_utf8(&block[124..136]).ok().filter(|_| &block[257..262] == b"ustar");
    digits.and_then(|it| u64::from_str_radix(it.trim_matches(['\0', ' ']), 8).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(bytes: usize) -> Vec<u8> {
        let mut file = vec![0; BLOCK_BYTES];
        file[124..135].copy_from_slice(format!("{bytes:011o}").as_bytes());
        file[257..262].copy_from_slice(b"ustar");
        file.resize(BLOCK_BYTES + bytes.next_multiple_of(BLOCK_BYTES), 7);
        file
    }

    #[test]
    fn layers_are_found_however_the_archive_is_cut() {
        let archive = [file(100), file(70_000), file(0), file(65_536), vec![0; 1024]].concat();
        for piece_bytes in [1, 500, BLOCK_BYTES, 70_001, archive.len()] {
            let mut layers = Layers::default();
            let mut found = Vec::new();
            for (index, piece) in archive.chunks(piece_bytes).enumerate() {
                let mut at = 0;
                while let Some(offset) = layers.next_boundary(&piece[at..]) {
                    at += offset;
                    found.push(index * piece_bytes + at);
                }
            }
            assert_eq!(found, [1_536, 71_680, 72_704, 138_240], "{piece_bytes}");
        }
    }
}
