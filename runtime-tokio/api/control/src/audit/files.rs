//! The audit log on disk: `DATA/audit/YYYY-MM-DD.jsonl`, one record per line. A command that finds no
//! running node appends to the same files.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use quorate_core::audit::{DAY_MS, Day};
use quorate_runtime_tokio::node::data_dir::home_of;

use crate::date::{self, utc};
use crate::protocol::audit::{AuditQuery, AuditRecord};

/// Maximum size of one day's file, in bytes: about 200,000 records.
const MAX_DAY_BYTES: u64 = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Files {
    data: PathBuf,
}

/// Parses lines of records. One that a crash has cut off is skipped.
pub(crate) fn parse(lines: &[u8]) -> impl Iterator<Item = AuditRecord> {
    lines.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
}

impl Files {
    /// Returns the log of the node whose directory, or that of a secondary store, is `data`.
    pub(crate) fn of(data: &Path) -> Files {
        Files { data: home_of(data).unwrap_or_else(|| data.to_owned()) }
    }

    fn directory(&self) -> PathBuf {
        self.data.join("audit")
    }

    fn path(&self, day: Day) -> PathBuf {
        let time = utc(day.saturating_mul(DAY_MS));
        self.directory().join(format!("{}.jsonl", time.split(' ').next().unwrap_or_default()))
    }

    /// Returns the size of each day's file.
    pub(crate) fn sizes(&self) -> io::Result<BTreeMap<Day, u64>> {
        let entries = match fs::read_dir(self.directory()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries?,
        };
        let size = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let at_ms =
                date::read(&format!("{} 00:00", name.to_str()?.strip_suffix(".jsonl")?), 0)?;
            Some((at_ms / DAY_MS, entry.metadata().ok()?.len()))
        };
        Ok(entries.flatten().filter_map(size).collect())
    }

    /// Fails if a record with this time could not be appended.
    pub(super) fn check(&self, at_ms: u64) -> io::Result<()> {
        let path = self.path(at_ms / DAY_MS);
        let why = match File::options().append(true).open(&path).and_then(|file| file.metadata()) {
            Ok(file) if file.len() >= MAX_DAY_BYTES => {
                format!("it has reached {MAX_DAY_BYTES} bytes")
            }
            Err(error) if error.kind() != ErrorKind::NotFound => error.to_string(),
            _ => return Ok(()),
        };
        Err(io::Error::other(format!("{}: {why}", path.display())))
    }

    /// Appends records durably.
    pub(crate) fn append(&self, records: &[AuditRecord]) -> io::Result<()> {
        for records in records.chunk_by(|a, b| a.at_ms / DAY_MS == b.at_ms / DAY_MS) {
            self.check(records[0].at_ms)?;
            let (mut file, mut lines) = (self.open(records[0].at_ms / DAY_MS)?, Vec::new());
            let mut last = [b'\n'];
            file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
            lines.extend((last != *b"\n").then_some(b'\n'));
            records.iter().try_for_each(|record| crate::lines::append(&mut lines, record))?;
            // One write, so that the lines of concurrent writers do not mix.
            file.write_all(&lines)?;
            file.sync_data()?;
        }
        Ok(())
    }

    fn open(&self, day: Day) -> io::Result<File> {
        let (directory, path, mut options) = (self.directory(), self.path(day), File::options());
        match options.read(true).append(true).mode(0o600).open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            opened => return opened,
        }
        match DirBuilder::new().mode(0o700).create(&directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let (file, owner) = (options.create(true).open(&path)?, self.data.metadata()?.uid());
        // A command may run as root while the node runs as another user.
        if file.metadata()?.uid() != owner {
            [&directory, &path].into_iter().for_each(|it| drop(chown(it, Some(owner), None)));
        }
        [&directory, &self.data].into_iter().try_for_each(|it| File::open(it)?.sync_all())?;
        Ok(file)
    }

    pub(super) fn remove(&self, day: Day) -> io::Result<()> {
        fs::remove_file(self.path(day))
    }

    /// Returns the records of a day that match, oldest first.
    pub(crate) fn select(&self, day: Day, query: &AuditQuery) -> io::Result<Vec<AuditRecord>> {
        let lines = match fs::read(self.path(day)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            lines => lines?,
        };
        let mut records: Vec<_> = parse(&lines).filter(|record| query.matches(record)).collect();
        // Two peers may have sent the same record at once.
        records.sort_by(|a, b| (a.at_ms, &a.id).cmp(&(b.at_ms, &b.id)));
        records.dedup_by(|a, b| a.id == b.id);
        Ok(records)
    }

    /// Returns the days that a query reads, oldest first, each with the number of matches to skip.
    pub(super) fn plan(&self, query: &AuditQuery) -> io::Result<Vec<(Day, usize)>> {
        let days =
            query.since_ms.unwrap_or(0) / DAY_MS..=query.until_ms.unwrap_or(u64::MAX) / DAY_MS;
        let mut plan = Vec::new();
        let mut left = query.limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        for day in self.sizes()?.into_keys().rev().filter(|day| days.contains(day)) {
            match &mut left {
                None => plan.push((day, 0)),
                Some(0) => break,
                Some(left) => {
                    let found = self.select(day, query)?.len();
                    plan.push((day, found.saturating_sub(*left)));
                    *left = left.saturating_sub(found);
                }
            }
        }
        plan.reverse();
        Ok(plan)
    }
}
