//! Stores a program's output in two files of bounded size: the current one and its predecessor.
//! Each line is prefixed with its time in seconds since the Unix epoch: `1766334011.123 hello`.

use std::fs::{self, File};
use std::io::{self, PipeReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::redaction::{Redactor, Tail};

/// The directory of the jobs' output, in an application's directory.
pub const JOBS: &str = "jobs";
/// Maximum size of each of the two output files, in bytes.
pub const MAX_BYTES: u64 = 4 << 20;

/// Size of the buffer for reading a program's output, in bytes.
const READ_BYTES: usize = 16 << 10;

const NEWER: &str = "output";
const OLDER: &str = "output.1";
/// Length of a line's timestamp, including the space after it.
const STAMP_BYTES: usize = 15;

/// Lines of a program's output, with their timestamps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramOutput {
    /// The output, verbatim.
    pub text: Vec<u8>,
    /// The start time of each line in milliseconds since the Unix epoch, or 0 if unknown.
    pub times_ms: Vec<u64>,
}

impl ProgramOutput {
    fn lines(&self) -> Vec<(u64, &[u8])> {
        let lines = self.text.split_inclusive(|byte| *byte == b'\n');
        self.times_ms.iter().copied().zip(lines).collect()
    }

    fn of(lines: &[(u64, &[u8])]) -> ProgramOutput {
        let text = lines.iter().flat_map(|(_, line)| *line).copied().collect();
        ProgramOutput { text, times_ms: lines.iter().map(|(time_ms, _)| *time_ms).collect() }
    }

    /// Drops the last line if it has no newline yet.
    #[must_use]
    pub fn whole(mut self) -> ProgramOutput {
        if !self.text.is_empty() && !self.text.ends_with(b"\n") {
            let end = self.text.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            self.text.truncate(end);
            self.times_ms.pop();
        }
        self
    }

    /// Returns the lines that follow the end of `before`, or all lines if the two do not overlap.
    #[must_use]
    pub fn since(&self, before: &ProgramOutput) -> ProgramOutput {
        self.continuation(before).unwrap_or_else(|| self.clone())
    }

    /// Returns the lines that follow the end of `before`, or `None` if the two do not overlap, in
    /// which case lines between them may be missing.
    #[must_use]
    pub fn continuation(&self, before: &ProgramOutput) -> Option<ProgramOutput> {
        let (now, old) = (self.lines(), before.lines());
        let ends_there = |end: &usize| {
            let common = old.len().min(*end);
            common > 0 && now[end - common..*end] == old[old.len() - common..]
        };
        let from = (1..=now.len()).rev().find(ends_there)?;
        Some(ProgramOutput::of(&now[from..]))
    }

    /// Returns the last `lines` lines.
    #[must_use]
    pub fn tail(&self, lines: usize) -> ProgramOutput {
        let all = self.lines();
        ProgramOutput::of(&all[all.len().saturating_sub(lines)..])
    }

    /// Splits the output into parts of at most `lines` lines.
    #[must_use]
    pub fn parts(&self, lines: usize) -> Vec<ProgramOutput> {
        self.lines().chunks(lines).map(ProgramOutput::of).collect()
    }

    /// Returns whether these lines fill an output file, so that earlier ones may have been rotated
    /// away.
    #[must_use]
    pub fn fills_a_file(&self) -> bool {
        // A file is rotated before the first read that does not fit, and a read of empty lines grows the most.
        let slack = READ_BYTES * (STAMP_BYTES + 1);
        (self.text.len() + self.times_ms.len() * STAMP_BYTES + slack) as u64 > MAX_BYTES
    }

    /// Returns the lines that were written after `time_ms`.
    #[must_use]
    pub fn after(&self, time_ms: u64) -> ProgramOutput {
        let lines = self.lines();
        let from = lines.iter().rposition(|(said_ms, _)| *said_ms <= time_ms);
        ProgramOutput::of(&lines[from.map_or(0, |at| at + 1)..])
    }
}

/// Writes everything read from the pipe to the output files in the working directory. At the end of
/// the output, sends the last line to the returned channel, without the `secrets`.
///
/// This runs on its own thread, so that a hung disk blocks nothing else. Output that cannot be
/// written is dropped and the program keeps running. A line in the output reports the loss once
/// writing works again.
pub(crate) fn record_program(pipe: PipeReader, secrets: Redactor) -> Receiver<String> {
    let (sender, last) = channel();
    // The receiver may have stopped waiting.
    spawn_recorder(".".into(), pipe, move |tail| drop(sender.send(secrets.last_line(&tail))));
    last
}

/// Like [`record_program`], for a command whose output is kept in `folder` and is not quoted.
pub(crate) fn record_in(folder: PathBuf, pipe: PipeReader) {
    spawn_recorder(folder, pipe, drop);
}

fn spawn_recorder(
    folder: PathBuf,
    mut pipe: PipeReader,
    on_end: impl FnOnce(Tail) + Send + 'static,
) {
    thread::spawn(move || {
        // A failure is reported in the output, once that can be written.
        let _ = quorate_platform::fs::create_private_dir_all(&folder);
        let (mut file, mut size) = open(&folder);
        let mut buffer = vec![0; READ_BYTES];
        let mut tail = Tail::default();
        let (mut stamped, mut begins) = (Vec::new(), true);
        let mut dropped = 0;
        loop {
            let length = pipe.read(&mut buffer).unwrap_or(0);
            let bytes = &buffer[..length];
            stamped.clear();
            if dropped > 0 {
                let note =
                    format!("\nquorate: {dropped} bytes of output could not be written to disk\n");
                stamp(note.as_bytes(), &mut begins, &mut stamped);
            }
            stamp(bytes, &mut begins, &mut stamped);
            if length == 0 && !begins {
                // End the line, so that the next run's output starts on a new one.
                stamped.push(b'\n');
            }
            if size + stamped.len() as u64 > MAX_BYTES {
                let _ = fs::rename(folder.join(NEWER), folder.join(OLDER));
                (file, size) = open(&folder);
            }
            if let Some(file) = &mut file
                && file.write_all(&stamped).is_ok()
            {
                (size, dropped) = (size + stamped.len() as u64, 0);
            } else {
                dropped += length;
                (file, size) = open(&folder);
            }
            if length == 0 {
                break;
            }
            tail.push(bytes);
        }
        on_end(tail);
    });
}

/// Appends `bytes` to `out`, with a timestamp at the start of each line.
fn stamp(bytes: &[u8], begins: &mut bool, out: &mut Vec<u8>) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = format!("{:010}.{:03} ", now.as_secs(), now.subsec_millis());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        if *begins {
            out.extend_from_slice(now.as_bytes());
        }
        out.extend_from_slice(line);
        *begins = line.ends_with(b"\n");
    }
}

/// Splits a line into its time and its text. The time is 0 for lines from earlier versions, which
/// wrote no timestamps.
fn unstamped(line: &[u8]) -> (u64, &[u8]) {
    let time_ms = |stamp: &[u8]| {
        let (seconds, ms) = std::str::from_utf8(stamp).ok()?.strip_suffix(' ')?.split_once('.')?;
        let digits =
            [seconds, ms].iter().all(|part| part.bytes().all(|byte| byte.is_ascii_digit()));
        let fits = digits && seconds.len() == 10;
        fits.then_some(seconds.parse::<u64>().ok()? * 1_000 + ms.parse::<u64>().ok()?)
    };
    let split = line.split_at_checked(STAMP_BYTES);
    split.and_then(|(stamp, rest)| Some((time_ms(stamp)?, rest))).unwrap_or((0, line))
}

fn open(folder: &Path) -> (Option<File>, u64) {
    let file = File::options().create(true).append(true).mode(0o600).open(folder.join(NEWER)).ok();
    let size = file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |meta| meta.len());
    (file, size)
}

/// Returns the last `lines` lines of output of the application whose directory is `folder`.
///
/// # Errors
///
/// Fails if the application has never run on this node, or its output cannot be read.
pub fn last_lines(folder: &Path, lines: usize) -> io::Result<ProgramOutput> {
    let mut bytes = match fs::read(folder.join(OLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        older => older?,
    };
    match fs::read(folder.join(NEWER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !bytes.is_empty() => {}
        newer => bytes.extend(newer?),
    }
    let ends =
        bytes.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n').map(|(at, _)| at + 1);
    // The last line may have no newline yet.
    let whole = bytes.last() == Some(&b'\n');
    let from = match lines {
        0 => bytes.len(),
        _ => ends.skip(usize::from(whole)).nth(lines - 1).unwrap_or(0),
    };
    let mut last = ProgramOutput::default();
    for line in bytes[from..].split_inclusive(|byte| *byte == b'\n') {
        let (time_ms, line) = unstamped(line);
        last.times_ms.push(time_ms);
        last.text.extend_from_slice(line);
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_found_across_both_files() {
        let temp = tempfile::tempdir().unwrap();
        assert!(last_lines(temp.path(), 3).is_err());
        fs::write(temp.path().join(OLDER), "one\ntwo\nthr").unwrap();
        fs::write(temp.path().join(NEWER), "ee\nfour").unwrap();
        let last = |lines| String::from_utf8(last_lines(temp.path(), lines).unwrap().text).unwrap();
        assert_eq!(last(0), "");
        assert_eq!((last(1), last(2)), ("four".into(), "three\nfour".into()));
        assert_eq!(last(100), "one\ntwo\nthree\nfour");
        fs::write(temp.path().join(NEWER), "ee\nfour\n").unwrap();
        assert_eq!(last(2), "three\nfour\n");
    }

    #[test]
    fn a_follower_receives_each_line_once() {
        let output = |from: u64, to: u64| {
            let text = (from..to).map(|line| format!("line {line}\n")).collect::<String>();
            ProgramOutput { text: text.into_bytes(), times_ms: (from..to).collect() }
        };
        assert_eq!(output(1, 9).since(&output(3, 6)), output(6, 9));
        assert_eq!(output(3, 6).since(&output(1, 6)), ProgramOutput::default());
        assert_eq!(
            output(5, 9).since(&output(1, 6)),
            output(6, 9),
            "older lines were rotated away"
        );
        assert_eq!(
            output(7, 9).since(&output(1, 3)),
            output(7, 9),
            "unseen lines were rotated away too"
        );
        assert_eq!(output(1, 4).since(&ProgramOutput::default()), output(1, 4));
        assert_eq!(
            (output(1, 9).after(6), output(1, 3).after(6)),
            (output(7, 9), ProgramOutput::default())
        );
        assert_eq!(output(7, 9).continuation(&output(1, 3)), None, "a gap is noticed");
        assert_eq!(
            (output(1, 9).tail(2), output(1, 4).parts(2)),
            (output(7, 9), vec![output(1, 3), output(3, 4)])
        );
        let mut half = output(1, 4);
        half.text.pop();
        assert_eq!((half.whole(), output(1, 4).whole()), (output(1, 3), output(1, 4)));
    }

    #[test]
    fn each_line_has_its_time() {
        let (mut file, mut begins) = (b"of before\n1.5 apples cost\n".to_vec(), true);
        for chunk in ["he", "llo\n\nyou", "\n"] {
            stamp(chunk.as_bytes(), &mut begins, &mut file);
        }
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join(NEWER), &file).unwrap();
        let ProgramOutput { text, times_ms } = last_lines(temp.path(), 9).unwrap();
        assert_eq!(text, b"of before\n1.5 apples cost\nhello\n\nyou\n");
        assert!(times_ms[..2] == [0, 0] && times_ms.len() == 5 && times_ms[2] > 1_700_000_000_000);
    }
}
