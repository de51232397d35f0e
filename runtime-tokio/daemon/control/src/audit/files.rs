//! The audit log on disk: `DATA/audit/YYYY-MM-DD.jsonl`, one record per line. A command that finds no
//! running node appends to the same files.
//!
//! A line's last field is a checksum of the bytes before it. A line without one is from an earlier
//! version.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use quorate_core::audit::{DAY_MS, Day};
use quorate_core::hash::Hash;
use quorate_runtime_tokio::disk::damage::{self, Finding, Repair};
use quorate_runtime_tokio::node::data_dir::home_of;
use quorate_runtime_tokio::scrub::{Cursor, Step};

use crate::date::{self, now_ms, utc};
use crate::protocol::audit::{AuditQuery, AuditRecord};
use crate::scrub_state::Scrubber;

/// Maximum size of one day's file, in bytes: about 200,000 records.
const MAX_DAY_BYTES: u64 = 64 << 20;

/// What precedes a line's checksum, and the number of its digits.
const SUM_FIELD: &[u8] = br#","sum":""#;
const SUM_DIGITS: usize = 8;
const REFETCHED: &str = "the intact records are kept, and members that have the others send them again. Any that \
     no member has are lost";

#[derive(Clone, Debug)]
pub(crate) struct Files {
    data: PathBuf,
}

/// Parses lines of records. One that is damaged, or that a crash has cut off, is skipped.
pub(crate) fn parse(lines: &[u8]) -> impl Iterator<Item = AuditRecord> {
    lines.split(|byte| *byte == b'\n').filter_map(|line| parse_line(line).ok()?)
}

fn checksum(fields: &[u8]) -> String {
    Hash::of(fields).to_string()[..SUM_DIGITS].to_owned()
}

/// Appends the line of a record.
fn encode(record: &AuditRecord, lines: &mut Vec<u8>) -> io::Result<()> {
    let mut record = record.clone();
    // An earlier version passes the field on as if it were the record's.
    record.other.remove("sum");
    let mut fields = serde_json::to_vec(&record)?;
    fields.pop();
    lines.extend([&fields[..], SUM_FIELD, checksum(&fields).as_bytes(), b"\"}\n"].concat());
    Ok(())
}

/// A line that is not what was written.
struct Damaged;

/// Returns `None` for a line that is empty or cut off.
fn parse_line(line: &[u8]) -> Result<Option<AuditRecord>, Damaged> {
    let (fields, end) = line.split_at(line.len().saturating_sub(SUM_FIELD.len() + SUM_DIGITS + 2));
    let is_intact =
        end.get(SUM_FIELD.len()..SUM_FIELD.len() + SUM_DIGITS) == Some(checksum(fields).as_bytes());
    let parsed = match is_intact {
        true => serde_json::from_slice(&[fields, &b"}"[..]].concat()),
        false => serde_json::from_slice(line),
    };
    match parsed {
        Ok(AuditRecord { other, .. }) if !is_intact && other.contains_key("sum") => Err(Damaged),
        Ok(record) => Ok(Some(record)),
        Err(error) if error.is_eof() => Ok(None),
        Err(_) => Err(Damaged),
    }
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
            let mut last = *b"\n";
            file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
            lines.extend((last != *b"\n").then_some(b'\n'));
            records.iter().try_for_each(|record| encode(record, &mut lines))?;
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
        let file = quorate_platform::fs::open_with(options.create(true), &path)?;
        let owner = self.data.metadata()?.uid();
        // A command may run as root while the node runs as another user.
        if file.metadata()?.uid() != owner {
            [&directory, &path].into_iter().for_each(|it| drop(lchown(it, Some(owner), None)));
        }
        [&directory, &self.data].into_iter().try_for_each(|it| File::open(it)?.sync_all())?;
        Ok(file)
    }

    /// Reports the files that have shrunk or disappeared since the last call, which no checksum shows.
    pub(crate) fn report_losses(&self, scrubber: &Scrubber) -> io::Result<()> {
        // In this order, neither a concurrent append nor an expiry looks like a loss.
        let before = scrubber.state().audit_sizes.clone();
        let sizes = self.sizes()?;
        scrubber.state().audit_sizes.clone_from(&sizes);
        let horizon = scrubber.state().audit_horizon;
        for (day, had) in before.range(horizon..) {
            let has = sizes.get(day).unwrap_or(&0);
            if has < had {
                let problem = format!("it was deleted or truncated, from {had} bytes to {has}");
                Finding::new(&self.path(*day), &problem, Repair::Done, REFETCHED).report();
            }
        }
        Ok(())
    }

    /// Verifies the file of the first day from `from` on. Its damaged lines are erased, which makes
    /// the members exchange that day's records again.
    pub(crate) fn scrub(&self, from: Day) -> io::Result<Step> {
        let sizes = self.sizes()?;
        let mut days = sizes.range(from..).map(|(day, _)| *day);
        let Some(path) = days.next().map(|day| self.path(day)) else { return Ok(Step::default()) };
        let next = days.next().map(|offset| Cursor { offset, ..Cursor::default() });
        let mut step = Step { next, ..Step::default() };
        let lines = match fs::read(&path) {
            Err(error) if damage::is_unreadable(&error) => {
                damage::set_aside(&path)?;
                let problem = format!("it is unreadable: {error}");
                step.findings.push(Finding::new(&path, &problem, Repair::Done, REFETCHED));
                return Ok(step);
            }
            lines => lines?,
        };
        let (mut at, mut damaged) = (0, Vec::new());
        for line in lines.split(|byte| *byte == b'\n') {
            damaged.extend(parse_line(line).is_err().then_some((at, line.len())));
            at += line.len() as u64 + 1;
        }
        step.bytes = lines.len() as u64;
        if !damaged.is_empty() {
            damage::preserve_copy(&path, now_ms())?;
            // In place, because commands may be appending.
            let file = File::options().write(true).open(&path)?;
            damaged
                .iter()
                .try_for_each(|(at, length)| file.write_all_at(&vec![b'\n'; *length], *at))?;
            // The replicator rereads a file to which an empty line was added.
            File::options().append(true).open(&path)?.write_all(b"\n")?;
            file.sync_data()?;
            let problem = format!("lines that do not match their checksums: {}", damaged.len());
            step.findings.push(Finding::new(&path, &problem, Repair::Done, REFETCHED));
        }
        Ok(step)
    }

    pub(super) fn remove(&self, day: Day) -> io::Result<()> {
        fs::remove_file(self.path(day))
    }

    /// Returns the bytes of a day's file from `offset` on.
    pub(super) fn tail(&self, day: Day, offset: u64) -> io::Result<Vec<u8>> {
        let mut lines = Vec::new();
        match File::open(self.path(day)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            file => {
                let mut file = file?;
                file.seek(SeekFrom::Start(offset))?;
                file.read_to_end(&mut lines)?;
            }
        }
        Ok(lines)
    }

    /// Returns the records of a day that match, oldest first.
    pub(crate) fn select(&self, day: Day, query: &AuditQuery) -> io::Result<Vec<AuditRecord>> {
        let lines = self.tail(day, 0)?;
        let mut records: Vec<_> = parse(&lines).filter(|record| query.matches(record)).collect();
        // Two peers may have sent the same record at once.
        records.sort_by(|a, b| (a.at_ms, &a.id).cmp(&(b.at_ms, &b.id)));
        records.dedup_by(|a, b| a.id == b.id);
        Ok(records)
    }

    /// Returns the days that a query reads, oldest first, each with the positions of the matches to
    /// return. They have an end, because more records may arrive before the day is read.
    pub(crate) fn plan(&self, query: &AuditQuery) -> io::Result<Vec<(Day, Range<usize>)>> {
        let days =
            query.since_ms.unwrap_or(0) / DAY_MS..=query.until_ms.unwrap_or(u64::MAX) / DAY_MS;
        let mut plan = Vec::new();
        let mut left = query.limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
        for day in self.sizes()?.into_keys().rev().filter(|day| days.contains(day)) {
            match &mut left {
                None => plan.push((day, 0..usize::MAX)),
                Some(0) => break,
                Some(left) => {
                    let found = self.select(day, query)?.len();
                    plan.push((day, found.saturating_sub(*left)..found));
                    *left = left.saturating_sub(found);
                }
            }
        }
        plan.reverse();
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &[u8] = br#"{"id":"01","at_ms":5,"node":"n","actor":"owner","source":"node","request_id":"r","action":"join","subject":"","outcome":"succeeded"}"#;

    #[test]
    fn a_record_that_arrives_during_a_query_does_not_exceed_its_limit() {
        let data = tempfile::tempdir().unwrap();
        let files = Files::of(data.path());
        let record = |id: &str| AuditRecord { id: id.into(), ..parse(PLAIN).next().unwrap() };
        files.append(&[record("01"), record("02")]).unwrap();
        let query = AuditQuery { limit: Some(1), ..AuditQuery::default() };
        let (day, positions) = files.plan(&query).unwrap().remove(0);
        files.append(&[record("03")]).unwrap();
        assert_eq!(files.select(day, &query).unwrap()[positions], [record("02")]);
    }

    #[test]
    fn no_flipped_bit_alters_a_record() {
        let record = parse(PLAIN).next().expect("a line of an earlier version is read");
        let mut line = Vec::new();
        encode(&record, &mut line).unwrap();
        assert_eq!(parse(&line).collect::<Vec<_>>(), std::slice::from_ref(&record));
        for bit in 0..line.len() * 8 {
            let mut damaged = line.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&damaged).all(|read| read == record), "bit {bit}");
        }
        assert!(
            (0..line.len()).all(|cut| parse_line(&line[..cut]).is_ok()),
            "a crash is no damage"
        );
    }
}
