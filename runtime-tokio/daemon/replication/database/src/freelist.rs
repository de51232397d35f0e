//! Reads SQLite's freelist, a chain of trunk pages that each list unused pages, called leaves.

use std::io;

/// The offset of the first trunk's number in page 1.
const FIRST_TRUNK: usize = 32;

/// Calls `visit` with each leaf of a database of `size` pages. `read` fills a buffer with a page.
pub(crate) fn for_each_leaf(
    size: u32,
    mut read: impl FnMut(u32, &mut Vec<u8>) -> io::Result<()>,
    mut visit: impl FnMut(u32),
) -> io::Result<()> {
    let mut page = Vec::new();
    read(1, &mut page)?;
    let mut trunk = word(&page, FIRST_TRUNK);
    // The chain of a corrupt database may have a cycle.
    for _ in 0..size {
        if !(1..=size).contains(&trunk) {
            break;
        }
        read(trunk, &mut page)?;
        // A trunk has the next trunk's number, the number of its leaves, and then the leaves.
        let offsets = (8..page.len()).step_by(4).take(word(&page, 4) as usize);
        offsets.for_each(|offset| visit(word(&page, offset)));
        trunk = word(&page, 0);
    }
    Ok(())
}

fn word(page: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes([0, 1, 2, 3].map(|byte| page[offset + byte]))
}
