//! Files that are appended to or mapped while they are captured.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};

use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use quorate_replication::files::capture::Scope;

use super::{Pair, flush};
use crate::archive::CHUNK_BYTES;
use crate::root::stamp;

#[test]
fn an_fsync_replicates_an_open_file_and_reads_only_the_end_of_a_log() {
    let pair = Pair::new();
    pair.sh("a", "seq 900000 > log");
    let path = pair.config("a").state.join("data/log");
    let mut archiver = pair.start("a");
    let mut log = File::options().append(true).open(&path).unwrap();
    for _ in 0..3 {
        log.write_all(b"more").unwrap();
        assert!(flush(&mut archiver, &log) <= CHUNK_BYTES);
    }
    // Another writer changes the middle, first while it has the file open and then after closing it.
    for offset in [2 << 20, 3 << 20] {
        let other = File::options().write(true).open(&path).unwrap();
        other.write_all_at(b"changed", offset).unwrap();
        let _open = (offset == 2 << 20).then_some(other);
        log.write_all(b"more").unwrap();
        flush(&mut archiver, &log);
    }
    drop(archiver);
    pair.start("b");
    assert_eq!(pair.listing("b"), pair.listing("a"));
}

#[test]
fn a_hole_in_a_file_that_is_open_for_appending_is_replicated() {
    let pair = Pair::new();
    pair.sh("a", "head -c 3000000 /dev/urandom > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().append(true).open(path).unwrap();
    for round in 0..3 {
        if round == 2 {
            let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            fallocate(&log, punch, 1 << 20, 1 << 19).unwrap();
        }
        log.write_all(b"x").unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.run("b", "");
    assert_eq!(pair.sh("b", "cksum log"), pair.sh("a", "cksum log"));
}

#[test]
fn a_writer_that_closes_a_log_during_a_capture_is_not_taken_for_an_appender() {
    let pair = Pair::new();
    pair.sh("a", "head -c 500000 /dev/zero | tr '\\0' a > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().append(true).open(&path).unwrap();
    log.write_all(b"x").unwrap();
    // One of these is read between the poll and the log.
    pair.sh("a", "echo > a; echo > z");
    let mut editor = File::options().write(true).open(&path).ok();
    editor.as_ref().unwrap().write_all_at(b"b", 200_000).unwrap();
    let mut close = |_, bytes| {
        editor.take_if(|_| bytes > 0);
        Ok(())
    };
    archiver.capture(Scope::All, &mut close).unwrap();
    archiver.stop(&mut |_, _| Ok(())).unwrap();
    pair.run("b", "");
    assert_eq!(pair.sh("b", "tr -d a < log"), "bx");
}

#[test]
fn damage_in_the_old_part_of_a_file_that_is_appended_to_is_not_replicated() {
    let pair = Pair::new();
    pair.sh("a", "head -c 500000 /dev/zero | tr '\\0' a > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().append(true).open(path).unwrap();
    for round in 0..4 {
        if round == 3 {
            // Nothing shows this write, as nothing shows damage.
            fcntl(&log, FcntlArg::F_SETFL(OFlag::empty())).unwrap();
            log.write_all_at(b"b", 200_000).unwrap();
            fcntl(&log, FcntlArg::F_SETFL(OFlag::O_APPEND)).unwrap();
        }
        log.write_all(b"x").unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    // A reader is no new writer.
    pair.sh("a", "wc log");
    drop(log);
    archiver.stop(&mut |_, _| Ok(())).unwrap();
    pair.run("b", "");
    assert_eq!(pair.sh("b", "tr -d a < log"), "xxxx");
    // Another writer may change any part.
    let mut archiver = pair.start("b");
    let path = pair.config("b").state.join("data/log");
    let mut log = File::options().append(true).open(&path).unwrap();
    for round in 0..4 {
        if round == 3 {
            File::options().write(true).open(&path).unwrap().write_all_at(b"c", 200_000).unwrap();
        }
        log.write_all(b"y").unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
    }
    drop(archiver);
    pair.run("c", "");
    assert_eq!(pair.sh("c", "tr -d a < log"), "cxxxxyyyy");
}

/// Starts a process that maps `path`, and keeps no descriptor. Each byte of input is written to the
/// mapping and echoed.
fn map(path: &std::path::Path, protection: u8) -> Child {
    let script = "import ctypes, os, sys
c, protection = ctypes.CDLL(None), int(sys.argv[2])
c.mmap.restype = ctypes.c_void_p
file = os.open(sys.argv[1], os.O_RDWR if protection else os.O_RDONLY)
at = c.mmap(None, ctypes.c_size_t(300_000), protection or 1, 1, file, ctypes.c_long(0))
os.close(file)
while byte := os.read(0, 1):
    if byte != b'-':
        c.mprotect(ctypes.c_void_p(at), ctypes.c_size_t(300_000), 3)
        ctypes.memmove(at + 200_000, byte, 1)
    os.write(1, byte)";
    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(path).arg(protection.to_string());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    tell(&mut child, b'-');
    child
}

fn tell(child: &mut Child, byte: u8) {
    child.stdin.as_mut().unwrap().write_all(&[byte]).unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
}

#[test]
fn a_change_through_a_mapping_of_a_log_is_replicated() {
    // The mapping is writable, can be made so, or never is.
    for protection in [3, 1, 0] {
        let pair = Pair::new();
        pair.sh("a", "head -c 700000 /dev/zero | tr '\\0' a > log");
        let mut archiver = pair.start("a");
        let path = pair.config("a").state.join("data/log");
        let mut mapper = map(&path, protection);
        let mut log = File::options().append(true).open(&path).unwrap();
        for round in 0..4 {
            if round == 3 && protection > 0 {
                tell(&mut mapper, b'm');
            }
            log.write_all(b"a").unwrap();
            assert_eq!(flush(&mut archiver, &log) <= CHUNK_BYTES, protection == 0);
        }
        drop(archiver);
        mapper.wait().unwrap();
        pair.start("b");
        assert_eq!(pair.sh("b", "tr -d a < log"), if protection > 0 { "m" } else { "" });
    }
}

#[test]
fn an_appender_that_could_map_its_file_is_no_proof_of_appends() {
    let pair = Pair::new();
    pair.sh("a", "seq 100000 > log");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/log");
    let mut log = File::options().read(true).append(true).open(path).unwrap();
    for _ in 0..3 {
        log.write_all(b"more").unwrap();
        assert_eq!(flush(&mut archiver, &log) as u64, log.metadata().unwrap().len());
    }
}

#[test]
fn an_fsync_in_a_container_finds_a_mapped_file() {
    let pair = Pair::new();
    pair.sh("a", "mkdir d; head -c 300000 /dev/zero | tr '\\0' a > d/table");
    let mut archiver = pair.start("a");
    let path = pair.config("a").state.join("data/d/table");
    let mut mapper = map(&path, 3);
    tell(&mut mapper, b'm');
    archiver.flush(stamp(&path.metadata().unwrap()).file, Some("/mnt/volume/d/table".as_ref()));
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    drop(archiver);
    mapper.wait().unwrap();
    pair.start("b");
    assert_eq!(pair.sh("b", "tr -d a < d/table"), "m");
}
