//! Runs a node without std, in a program with its own panic handler and allocator.
//!
//! `#![no_std]` alone proves little, because any dependency may still link std. Here that is a
//! compile error, since std brings a second panic handler ("found duplicate lang item
//! `panic_impl`"). The `no-std` suite runs the program, whose exit code shows whether the node
//! worked.
#![no_std]
#![no_main]
#![expect(unsafe_code, reason = "a global allocator and the C entry point cannot be had otherwise")]

extern crate alloc;

use alloc::vec;
use core::alloc::{GlobalAlloc, Layout};
use core::ffi::{c_int, c_void};
use core::panic::PanicInfo;

use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{Cx, Input, Machine, Recorded, Time, WallTime};
use quorate_core::node::{Command, Config, Event, Node};
use quorate_core::store::Change;
use quorate_proof::tree::Tree;
use quorate_proof::{Proof, Query, Root, SignedRoot, Trust, Value};

#[link(name = "c")]
unsafe extern "C" {
    fn aligned_alloc(align: usize, bytes: usize) -> *mut c_void;
    fn free(memory: *mut c_void);
    fn abort() -> !;
}

struct Malloc;

#[global_allocator]
static MALLOC: Malloc = Malloc;

// SAFETY: `aligned_alloc` returns null or memory of the requested alignment and size, and `free`
// releases it. The size is rounded up to a multiple of the alignment, as required.
unsafe impl GlobalAlloc for Malloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let layout = layout.pad_to_align();
        // SAFETY: a layout's alignment is a power of two, and the size has been padded to it.
        unsafe { aligned_alloc(layout.align(), layout.size()).cast() }
    }

    unsafe fn dealloc(&self, memory: *mut u8, _: Layout) {
        // SAFETY: `memory` came from `alloc` above.
        unsafe { free(memory.cast()) }
    }
}

#[panic_handler]
fn panic(_: &PanicInfo<'_>) -> ! {
    // SAFETY: `abort` has no preconditions.
    unsafe { abort() }
}

/// Stub for a symbol that the precompiled `alloc` references. The program never unwinds.
#[unsafe(no_mangle)]
extern "C" fn rust_eh_personality() {}

/// Stub for another unwinding symbol that the precompiled `alloc` references.
#[unsafe(no_mangle)]
extern "C" fn _Unwind_Resume() {}

/// Creates a store, writes to it, and checks that a node restored from the records has the same
/// digest.
fn run() -> bool {
    let identity = Identity::from_seed([1; 32]);
    let config = Config { identity, verify, address: None, suspect: false };
    let mut node = Node::new(config.clone());
    let cx = Cx { me: node.id(), now: Time::ZERO, wall: WallTime(1), entropy: 7 };
    let mut out = Recorded::<Node>::default();
    let change = Change::Put { key: b"key".as_slice().into(), value: b"value".as_slice().into() };
    let write = Command::Write { ticket: 1, changes: vec![change] };
    for input in [Input::Start, Input::Command(Command::Found), Input::Command(write)] {
        node.handle(cx, input, &mut out);
        node.check();
    }
    let mut restored = Node::new(config);
    out.records.into_iter().for_each(|record| restored.restore(record));
    let digest = |node: &Node| node.store().map(|store| store.digest());
    let is_written = |event: &&Event| matches!(event, Event::Written { result: Ok(_), .. });
    let writes = out.events.iter().filter(is_written).count();
    writes == 1 && digest(&node).is_some() && digest(&node) == digest(&restored)
}

/// Proves that a key is absent, and verifies the proof.
fn verifies_a_proof() -> bool {
    let (identity, mut tree) = (Identity::from_seed([1; 32]), Tree::default());
    tree.insert(b"key", &Value::Counter(1).hash());
    let root = Root { store: [2; 32], hash: tree.hash(), keys: tree.keys() };
    let signers = [identity.id().0];
    let signatures = vec![root.sign(signers[0], 1, |message| identity.sign(message).to_bytes())];
    let query = Query::Key(b"other".to_vec());
    let (path, Some(terminal)) = tree.prove(&query) else { return false };
    let proof = Proof { root: SignedRoot { root, signatures }, query, path, terminal };
    quorate_proof::verify(&proof.encode(), &proof.query, &Trust::new(root.store, &signers)).is_ok()
}

#[unsafe(no_mangle)]
extern "C" fn main(_: c_int, _: *const *const u8) -> c_int {
    c_int::from(!(run() && verifies_a_proof()))
}
