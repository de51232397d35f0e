//! How much of its disk a node sets aside for its own logs, and when it refuses new data.
//!
//! The *reserve* is a stock of files whose blocks are allocated. The host uses them up when a write
//! finds the disk full, so the node keeps its vote whoever has filled the disk. Meanwhile the node accepts
//! nothing that adds data, which leaves the stock to leases, failovers and the commands that free space.
//!
//! The stock starts small and grows while the node runs, so a node that lives for seconds costs little.

/// The size of a file for a log, and of one that replaces a small file, in bytes.
const PIECE_BYTES: u64 = 1 << 20;
const NOTE_BYTES: u64 = 4 << 10;
/// The number of files for the logs at first, and in the end on a large disk.
const PIECES: (u64, u64) = (4, 64);
/// The number of files that replace small ones. A restart uses up to five.
const NOTES: u64 = 32;
/// The time in which the stock grows by one file, in milliseconds.
const GROWTH_MS: u64 = 30_000;
/// A disk with less free space than this is full, in bytes.
const FLOOR_BYTES: u64 = 2 << 20;

/// What a file of the reserve is for. No purpose can use up the files of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The consensus journal.
    Journal,
    /// The record logs, and the directory entries of a start.
    Store,
    /// The small files that a start writes.
    Note,
}

impl Purpose {
    /// All purposes, the most important first.
    pub const ALL: [Purpose; 3] = [Purpose::Journal, Purpose::Store, Purpose::Note];

    /// Returns the size of each of its files, in bytes.
    #[must_use]
    pub fn file_bytes(self) -> u64 {
        if self == Purpose::Note { NOTE_BYTES } else { PIECE_BYTES }
    }
}

/// A number of files for each purpose, in the order of [`Purpose::ALL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stock(pub [u64; 3]);

impl Stock {
    /// Returns what the files take, in bytes.
    #[must_use]
    pub fn total_bytes(self) -> u64 {
        Purpose::ALL.into_iter().zip(self.0).map(|(it, files)| files * it.file_bytes()).sum()
    }

    fn without(self, held: Stock) -> Stock {
        Stock(core::array::from_fn(|index| self.0[index].saturating_sub(held.0[index])))
    }
}

/// A measurement of the data directory's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Level {
    /// Its size in bytes, or 0 if it reports none.
    pub total: u64,
    /// Its free space, in bytes.
    pub free: u64,
    /// The files that the reserve has.
    pub held: Stock,
}

impl Level {
    /// Returns whether the node must refuse new data. Freed space first restores the initial stock.
    #[must_use]
    pub fn refuses_data(&self) -> bool {
        self.free < self.floor() + self.wanted(0).without(self.held).total_bytes()
    }

    /// Returns the files to add to the reserve of a node that has run for `uptime_ms` milliseconds.
    #[must_use]
    pub fn files_to_add(&self, uptime_ms: u64) -> Stock {
        let mut spendable = self.free.saturating_sub(2 * self.floor());
        let mut stock = self.held;

        // No purpose grows while another lacks its initial files.
        for wanted in [self.wanted(0), self.wanted(uptime_ms)] {
            for (index, purpose) in Purpose::ALL.into_iter().enumerate() {
                let files = wanted.without(stock).0[index].min(spendable / purpose.file_bytes());
                stock.0[index] += files;
                spendable -= files * purpose.file_bytes();
            }
        }
        stock.without(self.held)
    }

    fn floor(&self) -> u64 {
        FLOOR_BYTES.min(self.total / 32)
    }

    /// The stock takes a 64th of the disk in the end, and at most an eighth of a tiny one.
    fn wanted(&self, uptime_ms: u64) -> Stock {
        let disk = self.total / PIECE_BYTES;
        let most = (disk / 64).clamp(PIECES.0, PIECES.1).min(disk / 8);
        let pieces = most.min(PIECES.0 + uptime_ms / GROWTH_MS);

        let store = (pieces / 4).max(2).min(pieces / 2);
        Stock([pieces - store, store, if pieces == 0 { 0 } else { NOTES }])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_stock_grows_with_the_uptime_and_the_disk() {
        let stock = |total, uptime_ms| {
            Level { total, free: total, held: Stock::default() }.files_to_add(uptime_ms).0
        };
        assert_eq!(stock(1 << 40, 0), [2, 2, 32]);
        assert_eq!(stock(1 << 40, u64::MAX), [48, 16, 32]);
        assert_eq!(stock(640 * MIB, u64::MAX), [8, 2, 32]);
        assert_eq!(stock(16 * MIB, u64::MAX), [1, 1, 32]);
        assert_eq!(stock(0, u64::MAX), [0, 0, 0]);
    }

    #[test]
    fn freed_space_goes_to_the_reserve_before_new_data() {
        let level = |free, held| Level { total: 1 << 40, free, held: Stock(held) };
        assert!(level(MIB, [48, 16, 32]).refuses_data());
        assert!(!level(3 * MIB, [2, 2, 32]).refuses_data());
        assert!(level(3 * MIB, [0, 2, 32]).refuses_data());
        assert_eq!(level(7 * MIB, [0, 0, 32]).files_to_add(u64::MAX).0, [2, 1, 0]);
        assert!(!Level { total: 0, free: 0, held: Stock::default() }.refuses_data());
    }
}
