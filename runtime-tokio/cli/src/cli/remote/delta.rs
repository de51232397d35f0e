//! Sends only those parts of a file that an earlier version at the receiver lacks.
//!
//! Both sides cut their version into chunks by its contents, so an insertion changes only the chunks around
//! it. The receiver begins with the number of its chunks and their hashes. The sender answers with a record
//! for each of its own, and ends with the hash of the whole. Numbers are little-endian `u32`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;

use fastcdc::v2020::{ChunkData, StreamCDC};
use quorate_control::protocol::Failure;
use quorate_units::format_size;

use super::ssh::Channel;
use crate::cli::output::note;
use crate::cli::progress::bar;

const MIN_CHUNK_BYTES: usize = 16 << 10;
const USUAL_CHUNK_BYTES: usize = 64 << 10;
const MAX_CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that a receiver offers, which is enough for about 64 GiB.
const MAX_OFFERED: usize = 1 << 20;
/// The index of one of the receiver's chunks follows.
const KNOWN: u8 = 0;
/// A length and that many bytes follow.
const NEW: u8 = 1;
const END: u8 = 2;
/// The helper's first line if it needs nothing. Any other is followed by its chunks.
pub(super) const HAS_IT: &str = "has it";

fn chunks(source: impl Read) -> impl Iterator<Item = io::Result<ChunkData>> {
    let all =
        StreamCDC::new(source, MIN_CHUNK_BYTES as _, USUAL_CHUNK_BYTES as _, MAX_CHUNK_BYTES as _);
    all.map(|it| it.map_err(io::Error::from))
}

fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

fn read_number(from: &mut dyn Read, most: usize) -> io::Result<usize> {
    let number = u32::from_le_bytes(read_array(from)?) as usize;
    if number <= most { Ok(number) } else { Err(io::Error::other("a number is out of range")) }
}

/// Returns the size of `source`, and how much of it was sent. `progress` gets the former as it grows.
fn send(
    source: &mut dyn Read,
    from: &mut dyn Read,
    to: &mut dyn Write,
    progress: &dyn Fn(u64),
) -> io::Result<(u64, u64)> {
    let mut known = BTreeMap::new();
    for index in 0..read_number(from, MAX_OFFERED)? {
        known.insert(read_array::<32>(from)?, index as u32);
    }
    let mut to = BufWriter::new(to);
    let mut whole = blake3::Hasher::new();
    let mut sent = 0;
    for chunk in chunks(source) {
        let ChunkData { data, .. } = chunk?;
        whole.update(&data);
        if let Some(index) = known.get(blake3::hash(&data).as_bytes()) {
            to.write_all(&[&[KNOWN][..], &index.to_le_bytes()].concat())?;
        } else {
            to.write_all(&[&[NEW][..], &(data.len() as u32).to_le_bytes(), &data].concat())?;
            sent += data.len() as u64;
        }
        progress(whole.count());
    }
    to.write_all(&[&[END][..], whole.finalize().as_bytes()].concat())?;
    to.flush().map(|()| (whole.count(), sent))
}

/// Writes the sender's file to `result`, and rewinds that. `base` may be any file, also an empty one.
pub(super) fn receive(
    mut base: &File,
    mut result: &File,
    from: &mut dyn Read,
    to: &mut dyn Write,
) -> io::Result<()> {
    base.rewind()?;
    let mut places = Vec::new();
    let mut hashes = Vec::new();
    for chunk in chunks(base).take(MAX_OFFERED) {
        let ChunkData { offset, data, .. } = chunk?;
        places.push((offset, data.len()));
        hashes.extend(blake3::hash(&data).as_bytes());
    }
    to.write_all(&[&(places.len() as u32).to_le_bytes()[..], &hashes].concat())?;
    let mut whole = blake3::Hasher::new();
    let mut chunk = Vec::new();
    loop {
        match read_array(from)? {
            [KNOWN] => {
                let place = places.get(read_number(from, MAX_OFFERED)?);
                let (offset, length) =
                    place.ok_or_else(|| io::Error::other("there is no such chunk"))?;
                chunk.resize(*length, 0);
                base.read_exact_at(&mut chunk, *offset)?;
            }
            [NEW] => {
                chunk.resize(read_number(from, MAX_CHUNK_BYTES)?, 0);
                from.read_exact(&mut chunk)?;
            }
            [END] if whole.finalize() == read_array::<32>(from)? => return result.rewind(),
            _ => return Err(io::Error::other("it has not arrived intact")),
        }
        whole.update(&chunk);
        result.write_all(&chunk)?;
    }
}

/// Sends `source` to a helper that has asked for it, and waits until that has stored it. Returns the rest of
/// its output.
pub(super) fn upload(
    channel: &mut Channel,
    what: &str,
    source: &mut dyn Read,
) -> Result<String, Failure> {
    let bar = bar(None).with_message(format!("sending {what}"));
    let input = channel.input.as_mut().expect("the input is open");
    let sent = send(source, &mut channel.output, input, &|done| bar.set_position(done));
    let stored = channel.finish();
    bar.finish_and_clear();
    let unchanged = |it: Failure| Failure {
        message: format!("cannot send {what}, and nothing was changed: {it}"),
        ..it
    };
    let output = stored.map_err(unchanged)?;
    let (size, sent) = sent.map_err(|error| unchanged(Failure::failed(error.to_string())))?;
    note(&format!("sent {what}: {} of its {}", format_size(sent), format_size(size)));
    Ok(output)
}

/// Returns a file that no reboot leaves behind. `/tmp` may be in memory.
pub(super) fn scratch_file() -> io::Result<File> {
    tempfile::tempfile_in("/var/tmp")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(contents: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(contents).unwrap();
        file
    }

    #[test]
    fn an_insertion_sends_little_and_a_cut_stream_is_refused() {
        let mut old = vec![0; 4 << 20];
        blake3::Hasher::new().finalize_xof().fill(&mut old);
        let new = [&old[..1 << 20], b"one more line\n", &old[1 << 20..]].concat();
        let base = file(&old);
        let mut offer = Vec::new();
        receive(&base, &file(b""), &mut io::empty(), &mut offer).unwrap_err();
        let mut records = Vec::new();
        send(&mut &new[..], &mut &offer[..], &mut records, &|_| {}).unwrap();
        assert!(records.len() < 3 * MAX_CHUNK_BYTES, "{}", records.len());
        let mut result = file(b"");
        receive(&base, &result, &mut &records[..], &mut io::sink()).unwrap();
        let mut arrived = Vec::new();
        result.read_to_end(&mut arrived).unwrap();
        assert!(arrived == new);
        let cut = &records[..records.len() - 33];
        receive(&base, &file(b""), &mut &cut[..], &mut io::sink()).unwrap_err();
    }
}
