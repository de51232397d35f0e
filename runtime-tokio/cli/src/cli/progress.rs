//! Progress bars for long-running commands.

use indicatif::{ProgressBar, ProgressStyle};
use quorate_platform::sys::{self, IsTerminal};

/// Returns a progress bar on stderr, hidden if stderr is not a terminal.
pub(super) fn bar(bytes: Option<u64>) -> ProgressBar {
    if !sys::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match bytes {
        Some(bytes) => (ProgressBar::new(bytes), "{bar:30} {percent:>3} %  {msg}"),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes}  {msg}"),
    };
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
