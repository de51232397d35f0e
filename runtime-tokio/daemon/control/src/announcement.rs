//! The line with which a command names its cluster before it changes anything.

use std::io::Write;
use std::sync::{Mutex, PoisonError};

use quorate_platform::sys;

static ANNOUNCEMENT: Mutex<Option<String>> = Mutex::new(None);

/// Has this process print `line` to stderr before it changes anything.
pub fn announce_changes(line: String) {
    *ANNOUNCEMENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(line);
}

/// Prints that line now, unless it has been printed.
pub fn announce() {
    if let Some(line) = ANNOUNCEMENT.lock().unwrap_or_else(PoisonError::into_inner).take() {
        // The command must not fail for a closed stderr.
        let _ = writeln!(sys::stderr(), "{line}");
    }
}
