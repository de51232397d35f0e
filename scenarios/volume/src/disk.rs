//! A disk whose unsynced sectors survive a power failure at random.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quorate_sim::Rng;
use quorate_volume::{Disk, Error, File};

const SECTOR: u64 = 512;

type Sector = Arc<[u8; SECTOR as usize]>;

#[derive(Clone, Debug, Default)]
struct Contents {
    sectors: BTreeMap<u64, Sector>,
    bytes: u64,
}

#[derive(Clone, Debug)]
enum Update {
    /// Sets or punches a sector, and extends the file to this length.
    Sector(u64, Option<Sector>, u64),
    Resize(u64),
}

impl Contents {
    fn apply(&mut self, update: &Update) {
        match update {
            Update::Sector(number, Some(sector), end) => {
                self.sectors.insert(*number, Arc::clone(sector));
                self.bytes = self.bytes.max(*end);
            }
            Update::Sector(number, None, _) => drop(self.sectors.remove(number)),
            Update::Resize(bytes) => {
                self.sectors.split_off(&bytes.div_ceil(SECTOR));
                self.bytes = *bytes;
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Stored {
    cached: Contents,
    durable: Contents,
    unsynced: Vec<Update>,
}

impl Stored {
    fn update(&mut self, update: Update) {
        self.cached.apply(&update);
        self.unsynced.push(update);
    }

    fn sync(&mut self) {
        self.unsynced.drain(..).for_each(|update| self.durable.apply(&update));
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SimDisk {
    files: BTreeMap<File, Stored>,
    /// The number of writes and fsyncs that succeed before all operations fail.
    pub(crate) fuse: Option<u32>,
    /// The number of reads, writes and fsyncs so far.
    pub(crate) operations: u64,
    /// Whether writes that need a new sector fail.
    pub(crate) is_full: bool,
    /// The free space that it reports while something else takes the rest, in bytes.
    pub(crate) squeezed_to: Option<u64>,
}

impl SimDisk {
    fn burn(&mut self, file: File) -> Result<(), Error> {
        self.operations += 1;
        match &mut self.fuse {
            Some(0) => return Err(Error::Io(file, "the machine has stopped".to_owned())),
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(())
    }

    /// Keeps none, some or all of each file's unsynced sectors.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng) {
        for stored in self.files.values_mut() {
            let kept_of_16 = rng.any(&[0, 8, 15, 16]);
            stored.unsynced.retain(|_| rng.below(16) < kept_of_16);
            stored.sync();
            stored.cached = stored.durable.clone();
        }
    }

    /// Makes everything durable, as the kernel does in time.
    pub(crate) fn write_back(&mut self) {
        self.files.values_mut().for_each(Stored::sync);
    }

    pub(crate) fn files(&self) -> Vec<File> {
        self.files.keys().copied().collect()
    }

    /// Returns the offsets of a file's sectors that are not holes.
    pub(crate) fn sectors(&self, file: File) -> Vec<u64> {
        let stored = self.files.get(&file).into_iter();
        stored.flat_map(|it| it.cached.sectors.keys()).map(|number| number * SECTOR).collect()
    }

    pub(crate) fn flip(&mut self, file: File, offset: u64, bit: u64) {
        let Some(stored) = self.files.get_mut(&file) else { return };
        stored.sync();
        if let Some(sector) = stored.durable.sectors.get_mut(&(offset / SECTOR)) {
            Arc::make_mut(sector)[(offset % SECTOR) as usize] ^= 1 << bit;
        }
        stored.cached = stored.durable.clone();
    }

    pub(crate) fn delete(&mut self, file: File) {
        self.files.remove(&file);
    }
}

impl Disk for SimDisk {
    fn read(&mut self, file: File, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        self.operations += 1;
        buffer.fill(0);
        let Some(stored) = self.files.get(&file) else { return Ok(()) };
        let end = offset + buffer.len() as u64;
        for (number, sector) in stored.cached.sectors.range(offset / SECTOR..end.div_ceil(SECTOR)) {
            let start = number * SECTOR;
            let from = start.max(offset);
            let to = end.min(start + SECTOR);
            let part = &sector[(from - start) as usize..(to - start) as usize];
            buffer[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
        }
        Ok(())
    }

    fn write(&mut self, file: File, mut offset: u64, mut data: &[u8]) -> Result<(), Error> {
        self.burn(file)?;
        let stored = self.files.entry(file).or_default();
        while !data.is_empty() {
            let number = offset / SECTOR;
            let skipped = (offset % SECTOR) as usize;
            let (part, rest) = data.split_at(data.len().min(SECTOR as usize - skipped));
            let mut sector = match stored.cached.sectors.get(&number) {
                Some(sector) => **sector,
                None if self.is_full => return Err(Error::Full(file)),
                None => [0; SECTOR as usize],
            };
            sector[skipped..skipped + part.len()].copy_from_slice(part);
            offset += part.len() as u64;
            stored.update(Update::Sector(number, Some(Arc::new(sector)), offset));
            data = rest;
        }
        Ok(())
    }

    fn punch(&mut self, range: Range<u64>) -> Result<(), Error> {
        self.burn(File::Image)?;
        let stored = self.files.entry(File::Image).or_default();
        for number in range.start / SECTOR..range.end / SECTOR {
            stored.update(Update::Sector(number, None, 0));
        }
        Ok(())
    }

    fn size(&mut self, file: File) -> Result<u64, Error> {
        Ok(self.files.get(&file).map_or(0, |stored| stored.cached.bytes))
    }

    fn resize(&mut self, file: File, bytes: u64) -> Result<(), Error> {
        self.burn(file)?;
        // File systems journal a truncation, so no later write survives without it.
        let stored = self.files.entry(file).or_default();
        stored.update(Update::Resize(bytes));
        stored.sync();
        Ok(())
    }

    fn next_data(&mut self, file: File, offset: u64) -> Result<Option<u64>, Error> {
        let stored = self.files.get(&file);
        let next = stored.and_then(|it| it.cached.sectors.range(offset / SECTOR..).next());
        Ok(next.map(|(number, _)| offset.max(number * SECTOR)))
    }

    fn sync(&mut self, file: File) -> Result<(), Error> {
        self.burn(file)?;
        self.files.get_mut(&file).into_iter().for_each(Stored::sync);
        Ok(())
    }

    fn remove(&mut self, file: File) -> Result<(), Error> {
        self.burn(file)?;
        self.delete(file);
        Ok(())
    }

    fn free(&mut self) -> Result<u64, Error> {
        Ok(self.squeezed_to.unwrap_or(u64::MAX))
    }

    fn undo_files(&mut self) -> Result<Vec<u64>, Error> {
        let point = |file: &File| if let File::Undo(point) = file { Some(*point) } else { None };
        Ok(self.files.keys().filter_map(point).collect())
    }
}
