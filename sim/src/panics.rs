//! Captures the message and location of a caught panic instead of printing them.

use std::cell::{Cell, RefCell};
use std::sync::Once;
use std::{panic, thread};

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
    static MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `body` without printing a panic.
///
/// # Errors
/// The panic's message, followed by its location.
pub fn catch(body: &mut dyn FnMut()) -> Result<(), String> {
    quiet(|| panic::catch_unwind(panic::AssertUnwindSafe(body)))
}

/// Runs `body`, which must catch its own panics, and returns a panic's message and location instead
/// of printing them. Panics on other threads are printed as usual.
pub(crate) fn quiet<T>(body: impl FnOnce() -> thread::Result<T>) -> Result<T, String> {
    let nested = suppress_output();
    let result = body();
    QUIET.set(nested);
    result.map_err(|_| MESSAGE.take().unwrap_or_default())
}

/// Suppresses panic output on this thread. Returns whether it was already suppressed.
fn suppress_output() -> bool {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if QUIET.get() {
                let payload = info.payload_as_str().unwrap_or("a panic without a message");
                let location = info.location().map_or_else(String::new, |at| format!(" ({at})"));
                MESSAGE.set(Some(format!("{payload}{location}")));
            } else {
                before(info);
            }
        }));
    });
    QUIET.replace(true)
}
