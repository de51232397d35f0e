//! The seccomp filter, which selects the system calls that wait at the gate.
//!
//! A filter sees only a call's registers. So it selects a write by its length and offset, and the
//! listener then checks the file.

use nix::libc::{self, c_long, sock_filter};

use crate::wal::{FRAME_HEADER_BYTES, HEADER_BYTES};

/// The architecture whose system call numbers the filter compares, as defined in `linux/audit.h`.
#[cfg(target_arch = "x86_64")]
pub(crate) const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
pub(crate) const ARCHITECTURE: u32 = 0xc000_00b7;
/// The architecture of 32-bit programs. `SYNCS_32` has their `fsync` and `fdatasync` numbers, which
/// are the same on i386 and Arm.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE_32: u32 = 0x4000_0003;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE_32: u32 = 0x4000_0028;
const SYNCS_32: [u32; 2] = [118, 148];
/// The bit that distinguishes the x32 ABI's system calls from those of x86-64.
pub(crate) const X32: u32 = 0x4000_0000;

/// The system calls that make written data durable.
pub(crate) const FLUSHES: [c_long; 5] =
    [libc::SYS_fsync, libc::SYS_fdatasync, libc::SYS_msync, libc::SYS_sync, libc::SYS_syncfs];

/// The calls that set an extended attribute. The last takes a descriptor, and the others a path.
pub(crate) const SET_ATTRIBUTE: [c_long; 3] =
    [libc::SYS_setxattr, libc::SYS_lsetxattr, libc::SYS_fsetxattr];

/// The page size for which the commits of undeclared databases are recognized: SQLite's default.
const DEFAULT_PAGE_BYTES: u32 = 4_096;

/// BPF instructions. They work on an accumulator, and `SAVE` copies it to a second register.
pub(crate) const LOAD: u16 = 0x20;
pub(crate) const JUMP_IF_EQUAL: u16 = 0x15;
pub(crate) const RETURN: u16 = 0x06;
const JUMP_IF_EQUAL_TO_SAVED: u16 = 0x1d;
const AND: u16 = 0x54;
const SUBTRACT: u16 = 0x14;
const MULTIPLY: u16 = 0x24;
const DIVIDE: u16 = 0x34;
const SAVE: u16 = 0x07;
/// Offsets in `seccomp_data`: the system call's number, the architecture, and the arguments of
/// `pwrite`. Both architectures are little-endian.
pub(crate) const NUMBER: u32 = 0;
const KIND: u32 = 4;
const LENGTH: u32 = 32;
const OFFSET_LOW: u32 = 40;
const OFFSET_HIGH: u32 = 44;
/// The last argument of `pwritev2`.
const FLAGS: u32 = 56;

/// The calls that open a file, each with the index of its flags, which follow the path.
#[cfg(target_arch = "x86_64")]
pub(crate) const OPENS: &[(c_long, usize)] = &[(libc::SYS_openat, 2), (libc::SYS_open, 1)];
#[cfg(target_arch = "aarch64")]
pub(crate) const OPENS: &[(c_long, usize)] = &[(libc::SYS_openat, 2)];
/// The offset of the first argument.
const ARGUMENTS: u32 = 16;

const ALLOW: sock_filter = line(RETURN, libc::SECCOMP_RET_ALLOW);
const NOTIFY: sock_filter = line(RETURN, libc::SECCOMP_RET_USER_NOTIF);

type Code = Vec<sock_filter>;

const fn line(code: u16, k: u32) -> sock_filter {
    sock_filter { code, jt: 0, jf: 0, k }
}

/// Runs `body`, which must end by returning, if the accumulator equals `value`.
fn when(value: u32, body: &[sock_filter]) -> Code {
    let jf = u8::try_from(body.len()).expect("there are only eight page sizes");
    [&[sock_filter { code: JUMP_IF_EQUAL, jt: 0, jf, k: value }], body].concat()
}

/// Returns a filter that selects every fsync and its relatives. With `page_sizes` it also selects `ftruncate`,
/// the [untracked](crate::untracked) uses of a file, and the writes that could be part of a WAL frame with one of these page sizes.
pub(crate) fn program(page_sizes: Option<&[u32]>) -> Code {
    let on = |call: c_long, body: &[sock_filter]| when(call as u32, body);
    let mut native = vec![line(LOAD, NUMBER), line(AND, !X32)];
    native.extend(FLUSHES.iter().flat_map(|it| on(*it, &[NOTIFY])));
    native.extend(on(libc::SYS_pwritev2, &by_flags(FLAGS, libc::RWF_DSYNC | libc::RWF_SYNC)));
    if let Some(page_sizes) = page_sizes {
        for (call, flags) in OPENS {
            // `O_SYNC` includes this bit.
            native.extend(on(*call, &by_flags(ARGUMENTS + 8 * *flags as u32, libc::O_DSYNC)));
        }
        native.extend(on(libc::SYS_mmap, &writable_mapping()));
        native.extend(SET_ATTRIBUTE.iter().flat_map(|it| on(*it, &[NOTIFY])));
        let default = Some(DEFAULT_PAGE_BYTES).filter(|it| !page_sizes.contains(it));
        let all: Vec<u32> = page_sizes.iter().copied().chain(default).collect();
        native.extend(on(libc::SYS_pwrite64, &by_length(&all, at_a_frame)));
    }
    if let Some(page_sizes) = page_sizes.filter(|it| !it.is_empty()) {
        native.extend(on(libc::SYS_ftruncate, &[NOTIFY]));
        // Some builds of SQLite seek and then write.
        native.extend(on(libc::SYS_write, &by_length(page_sizes, |_| vec![NOTIFY])));
    }
    native.push(ALLOW);
    let [fsync, fdatasync] = SYNCS_32.map(|call| when(call, &[NOTIFY]));
    let compatible = [vec![line(LOAD, NUMBER)], fsync, fdatasync, vec![ALLOW]].concat();
    let by_kind = [when(ARCHITECTURE, &native), when(ARCHITECTURE_32, &compatible)].concat();
    [vec![line(LOAD, KIND)], by_kind, vec![ALLOW]].concat()
}

/// Selects a call whose argument at `offset` has one of the `flags`.
fn by_flags(offset: u32, flags: i32) -> Code {
    let load = vec![line(LOAD, offset), line(AND, flags.cast_unsigned())];
    [load, when(0, &[ALLOW]), vec![NOTIFY]].concat()
}

/// Selects an `mmap` through which a file can be changed.
fn writable_mapping() -> Code {
    let kind = (libc::MAP_SHARED | libc::MAP_ANONYMOUS).cast_unsigned();
    let load = vec![line(LOAD, ARGUMENTS + 8 * 3), line(AND, kind)];
    let is_writable = by_flags(ARGUMENTS + 8 * 2, libc::PROT_WRITE);
    [load, when(libc::MAP_SHARED.cast_unsigned(), &is_writable), vec![ALLOW]].concat()
}

/// Selects a write of a frame header, and leaves a write of a page to `page`.
fn by_length(page_sizes: &[u32], page: impl Fn(u32) -> Code) -> Code {
    let pages = page_sizes.iter().flat_map(|size| when(*size, &page(*size))).collect();
    let header = when(FRAME_HEADER_BYTES as u32, &[NOTIFY]);
    [vec![line(LOAD, LENGTH)], header, pages, vec![ALLOW]].concat()
}

/// Selects a write whose offset is that of a frame's page, so that checkpoints are not slowed down.
/// BPF has only 32-bit arithmetic, so it selects all larger offsets.
fn at_a_frame(page_size: u32) -> Code {
    let frame = FRAME_HEADER_BYTES as u32 + page_size;
    let is_multiple = [
        line(LOAD, OFFSET_LOW),
        line(SUBTRACT, (HEADER_BYTES + FRAME_HEADER_BYTES) as u32),
        line(SAVE, 0),
        line(DIVIDE, frame),
        line(MULTIPLY, frame),
        sock_filter { code: JUMP_IF_EQUAL_TO_SAVED, jt: 0, jf: 1, k: 0 },
        NOTIFY,
        ALLOW,
    ];
    [vec![line(LOAD, OFFSET_HIGH)], when(0, &is_multiple), vec![NOTIFY]].concat()
}
