//! Finds out whether this machine could start a file, without starting it.

use std::env::consts::{ARCH, OS};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use quorate_platform::fs;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Number of bytes at the start of a file that are examined. Linkers put the loader's name there.
const HEAD_BYTES: u64 = 4_096;
/// The architectures by their number in an ELF header.
const MACHINES: [(u16, &str); 5] =
    [(3, "x86"), (40, "arm"), (62, "x86_64"), (183, "aarch64"), (243, "riscv64")];
/// The type of the ELF program header that names the dynamic loader.
const PT_INTERP: u64 = 3;
/// Time after which the loader is killed. A library may be on a network disk that hangs.
const LOADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a file cannot be started. Each message follows the file's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Defect {
    #[error("is missing or not executable: correct its name, or `chmod +x` the file")]
    Missing,
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    #[error("was built for {0}, but this is {ARCH} {OS}")]
    OtherPlatform(&'static str),
    #[error("is a compressed archive: extract it")]
    Compressed,
    #[error("is neither a binary nor a script that begins with `#!`: check the download")]
    NotAProgram,
    #[error("has Windows line endings: convert it with `dos2unix`")]
    CarriageReturn,
    #[error(
        "needs {0}, which this machine lacks: install it, or build the program for this system"
    )]
    NoInterpreter(String),
}

/// Checks the file's mode, its format, and that its interpreter or loader exists.
pub(crate) fn check(program: &Path) -> Result<(), Defect> {
    if !program.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0) {
        return Err(Defect::Missing);
    }
    let head = read_head(program)?;
    let interpreter = match &head[..] {
        [0x7f, b'E', b'L', b'F', ..] if OS != "linux" => Err(Defect::OtherPlatform("Linux")),
        [0x7f, b'E', b'L', b'F', ..] => check_machine(&head).map(|()| loader(&head)),
        [0xcf, 0xfa, 0xed, 0xfe, ..] | [0xca, 0xfe, 0xba, 0xbe, ..] => match OS {
            "macos" => Ok(None),
            _ => Err(Defect::OtherPlatform("macOS")),
        },
        [b'M', b'Z', 0x90, ..] => Err(Defect::OtherPlatform("Windows")),
        // A portable executable, which begins as a shell script.
        [b'M', b'Z', ..] => Ok(None),
        [b'P', b'K', 3, 4, ..] | [0x1f, 0x8b, ..] => Err(Defect::Compressed),
        [b'#', b'!', script @ ..] => script_interpreter(script),
        _ => Err(Defect::NotAProgram),
    }?;
    let missing = interpreter.filter(|it| it.starts_with('/') && !Path::new(it).exists());
    missing.map_or(Ok(()), |it| Err(Defect::NoInterpreter(it.escape_debug().to_string())))
}

fn read_head(program: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    fs::open(program)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Runs the system's dynamic loader, as `ldd` does, and returns its error about a missing library.
/// `prepare` sets the program's user and environment on the loader's command.
pub(crate) async fn missing_library(
    program: &Path,
    prepare: impl FnOnce(&mut Command),
) -> io::Result<Option<String>> {
    let program = program.to_owned();
    let read = move || io::Result::Ok((read_head(&program)?, fs::canonicalize(&program)?));
    let (head, program) = spawn_blocking(read).await??;
    // Any other loader is code that came with the program.
    let is_of_system = |it: &String| {
        ["/lib/", "/lib64/", "/usr/lib/"].iter().any(|directory| it.starts_with(directory))
            && !it.contains("..")
    };
    let loader = head.starts_with(b"\x7fELF").then(|| loader(&head)).flatten();
    let Some(loader) = loader.filter(is_of_system) else { return Ok(None) };
    let mut command = Command::new(loader);
    prepare(command.arg("--list").arg(&program).env_clear().kill_on_drop(true));
    let Ok(output) = timeout(LOADER_TIMEOUT, command.output()).await else {
        return Ok(Some("a library cannot be read in time".to_owned()));
    };
    let output = output?;
    let name = program.to_string_lossy();
    let complaints = String::from_utf8_lossy(&output.stderr);
    let complaints = complaints.lines().map(|it| it.trim_start_matches(&format!("{name}: ")));
    // The user gets access to the application's directory only when the program starts.
    let mut complaints = complaints.filter(|it| !it.contains("Permission denied"));
    // glibc exits with 0 if only a library's version is too old.
    let complaint = complaints.find(|it| !output.status.success() || it.contains("not found"));
    Ok(complaint.map(str::to_owned))
}

fn script_interpreter(script: &[u8]) -> Result<Option<String>, Defect> {
    let line = script.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if line.ends_with(b"\r") {
        return Err(Defect::CarriageReturn);
    }
    Ok(String::from_utf8_lossy(line).split_whitespace().next().map(str::to_owned))
}

/// Reads a little-endian number.
fn number(head: &[u8], at: u64, bytes: usize) -> Option<u64> {
    let digits = head.get(usize::try_from(at).ok()?..)?.get(..bytes)?;
    Some(digits.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn check_machine(head: &[u8]) -> Result<(), Defect> {
    let machine = number(head, 18, 2).ok_or(Defect::NotAProgram)?;
    let name = MACHINES.iter().find(|(it, _)| u64::from(*it) == machine).map(|(_, name)| *name);
    let runs = |name: &str| {
        name == ARCH || [("x86", "x86_64"), ("arm", "aarch64")].contains(&(name, ARCH))
    };
    name.filter(|name| !runs(name)).map_or(Ok(()), |name| Err(Defect::OtherPlatform(name)))
}

/// Returns the dynamic loader of a 64-bit ELF file.
fn loader(head: &[u8]) -> Option<String> {
    let table = number(head, 32, 8).filter(|at| head[4] == 2 && *at < HEAD_BYTES)?;
    let entry_bytes = number(head, 54, 2)?;
    let mut entries = (0..number(head, 56, 2)?).map(|index| table + index * entry_bytes);
    let entry = entries.find(|at| number(head, *at, 4) == Some(PT_INTERP))?;
    let name = head.get(usize::try_from(number(head, entry + 8, 8)?).ok()?..)?;
    Some(std::ffi::CStr::from_bytes_until_nul(name).ok()?.to_string_lossy().into_owned())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    #[tokio::test]
    async fn files_that_cannot_start_are_recognised() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("program");
        let verdict = |contents: &[u8]| {
            fs::write(&path, contents).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            check(&path).err().map(|it| it.to_string()).unwrap_or_default()
        };
        let mut binary = fs::read("/bin/sh").unwrap();
        assert_eq!([verdict(&binary), verdict(b"#!/bin/sh -e\n")], ["", ""]);
        assert_eq!(missing_library(Path::new("/bin/sh"), |_| {}).await.unwrap(), None);
        let at = binary.windows(8).position(|it| it == b"libc.so.").unwrap();
        binary[at + 3] = b'x';
        verdict(&binary);
        assert!(missing_library(&path, |_| {}).await.unwrap().unwrap().contains("libx.so."));
        let at = binary.windows(4).position(|it| it == b"/ld-").unwrap();
        binary[at + 1] = b'x';
        assert!(verdict(&binary).contains("/xd-"));
        assert!(verdict(b"#!/bin/sh\r\n").contains("line endings"));
        assert!(verdict(b"#! /no/python\n").contains("needs /no/python"));
        assert!(verdict(b"<html>404").contains("neither") && verdict(b"").contains("neither"));
    }
}
