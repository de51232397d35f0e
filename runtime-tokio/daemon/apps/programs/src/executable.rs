//! Finds out whether this machine could start a file, without starting it.

use std::env::consts::{ARCH, OS};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_platform::fs;

/// Number of bytes at the start of a file that are examined. Linkers put the loader's name there.
const HEAD_BYTES: u64 = 4_096;
/// The architectures by their number in an ELF header.
const MACHINES: [(u16, &str); 5] =
    [(3, "x86"), (40, "arm"), (62, "x86_64"), (183, "aarch64"), (243, "riscv64")];
/// The type of the ELF program header that names the dynamic loader.
const PT_INTERP: u64 = 3;
const PT_LOAD: u64 = 1;

/// Why a file cannot be started. Each message follows the file's name.
#[derive(Debug, thiserror::Error)]
pub enum Defect {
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
    #[error("is truncated: copy or download it again")]
    Truncated,
    #[error("has Windows line endings: convert it with `dos2unix`")]
    CarriageReturn,
    #[error(
        "needs {0}, which this machine lacks: install it, or build the program for this system"
    )]
    NoInterpreter(String),
}

/// Checks the file's mode, its format, and that its interpreter or loader exists.
pub fn check(program: &Path) -> Result<(), Defect> {
    if !program.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0) {
        return Err(Defect::Missing);
    }
    let head = read_head(program)?;
    let interpreter = match &head[..] {
        _ if head.iter().all(|byte| *byte == 0) => Err(Defect::Truncated),
        [0x7f, b'E', b'L', b'F', ..] if OS != "linux" => Err(Defect::OtherPlatform("Linux")),
        [0x7f, b'E', b'L', b'F', ..] if least_bytes(&head) > program.metadata()?.len() => {
            Err(Defect::Truncated)
        }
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

/// Returns whether the kernel may run programs of other platforms.
pub fn has_emulator() -> bool {
    let formats = Path::new("/proc/sys/fs/binfmt_misc").read_dir().into_iter().flatten().flatten();
    let is_emulator = |name: &str| ["qemu", "rosetta", "WSL"].iter().any(|it| name.starts_with(it));
    formats.map(|it| it.file_name()).any(|name| is_emulator(&name.to_string_lossy()))
}

fn read_head(program: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    fs::open(program)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Returns the dynamic loader of `program`, if that is the system's.
pub(crate) fn system_loader(program: &Path) -> io::Result<Option<String>> {
    let head = read_head(program)?;
    // Any other loader is code that came with the program.
    let is_of_system = |it: &String| {
        ["/lib/", "/lib64/", "/usr/lib/"].iter().any(|directory| it.starts_with(directory))
            && !it.contains("..")
    };
    Ok(head.starts_with(b"\x7fELF").then(|| loader(&head)).flatten().filter(is_of_system))
}

/// Returns the interpreter that a script's `#!/usr/bin/env` looks for in `PATH`.
pub fn searched_interpreter(script: &Path) -> Option<String> {
    let head = read_head(script).ok()?;
    let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    argument_of_env(str::from_utf8(line).ok()?).map(str::to_owned)
}

/// Returns `None` if an option, a variable or quoting could change what is looked for, or where.
fn argument_of_env(line: &str) -> Option<&str> {
    let (program, argument) = line.trim().split_once([' ', '\t'])?;
    let argument = argument.trim_start();
    let is_setting =
        |word: &&str| word.contains('=') && !word.starts_with('-') && !word.starts_with("PATH=");
    let name = match argument.strip_prefix("-S").or(argument.strip_prefix("--split-string=")) {
        // Linux passes the rest of the line as one argument.
        None if OS == "linux" => argument,
        words => words.unwrap_or(argument).split_whitespace().find(|word| !is_setting(word))?,
    };
    let is_plain = !name.starts_with('-') && !name.contains(['=', '$', '\\', '"', '\'']);
    (program.ends_with("/env") && is_plain).then_some(name)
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

/// Returns the offsets of a 64-bit little-endian ELF file's program headers of one type.
fn segments(head: &[u8], kind: u64) -> Option<impl Iterator<Item = u64>> {
    let table = number(head, 32, 8).filter(|at| head[4..6] == [2, 1] && *at < HEAD_BYTES)?;
    let entry_bytes = number(head, 54, 2)?;
    let entries = (0..number(head, 56, 2)?).map(move |index| table + index * entry_bytes);
    Some(entries.filter(move |at| number(head, *at, 4) == Some(kind)))
}

/// Returns the length that such a file needs for the parts that are loaded.
fn least_bytes(head: &[u8]) -> u64 {
    let end =
        |at| number(head, at + 32, 8).filter(|it| *it > 0)?.checked_add(number(head, at + 8, 8)?);
    segments(head, PT_LOAD).into_iter().flatten().filter_map(end).max().unwrap_or(0)
}

/// Returns the dynamic loader of such a file.
fn loader(head: &[u8]) -> Option<String> {
    let entry = segments(head, PT_INTERP)?.next()?;
    let name = head.get(usize::try_from(number(head, entry + 8, 8)?).ok()?..)?;
    Some(std::ffi::CStr::from_bytes_until_nul(name).ok()?.to_string_lossy().into_owned())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    #[test]
    fn the_interpreter_behind_env_is_found_unless_it_is_uncertain() {
        for (line, name) in [
            ("/usr/bin/env ruby", Some("ruby")),
            (" /bin/env\t ruby ", Some("ruby")),
            ("/usr/bin/env ruby -w", Some("ruby -w")),
            ("/usr/bin/env -S LANG=C ruby -w", Some("ruby")),
            ("/usr/bin/env -S PATH=/opt/bin ruby", None),
            ("/usr/bin/env -S -i ruby", None),
            ("/usr/bin/env -S ${HOME}/ruby", None),
            ("/bin/sh -e", None),
        ] {
            assert_eq!(argument_of_env(line), name, "{line}");
        }
    }

    #[test]
    fn files_that_cannot_start_are_recognised() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("program");
        let verdict = |contents: &[u8]| {
            fs::write(&path, contents).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            check(&path).err().map_or_default(|it| it.to_string())
        };
        let mut binary = fs::read("/bin/sh").unwrap();
        assert_eq!([verdict(&binary), verdict(b"#!/bin/sh -e\n")], ["", ""]);
        assert!(verdict(&binary[..8_000]).contains("truncated"));
        let at = binary.windows(4).position(|it| it == b"/ld-").unwrap();
        binary[at + 1] = b'x';
        assert!(verdict(&binary).contains("/xd-"));
        assert!(verdict(b"#!/bin/sh\r\n").contains("line endings"));
        assert!(verdict(b"#! /no/python\n").contains("needs /no/python"));
        assert!(verdict(b"<html>404").contains("neither") && verdict(b"").contains("truncated"));
    }
}
