//! Questions at the terminal.

use std::io::Write;

use quorate_platform::sys::{self, IsTerminal};

use super::terminal::printable;
use crate::announcement::announce;
use crate::protocol::Failure;

/// Returns whether a person can answer a question.
pub fn is_interactive() -> bool {
    sys::stdin().is_terminal() && sys::stderr().is_terminal()
}

/// Prints the description of an operation and asks for confirmation. Without a terminal, fails with a hint to pass `--yes`.
pub fn require_confirmation(message: &str) -> Result<(), Failure> {
    if !is_interactive() {
        return Err(Failure::refused(format!("{message} Pass `--yes` to proceed")));
    }
    confirm(&format!("{message} Continue?"))
}

/// Fails unless the user answers yes.
pub fn confirm(question: &str) -> Result<(), Failure> {
    let answer = prompt(&format!("{question} [y/N]")).unwrap_or_default();
    match answer.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::refused("cancelled; nothing was changed")),
    }
}

/// Asks a question at the terminal. Returns `None` if that fails, or the answer is empty.
pub fn prompt(question: &str) -> Option<String> {
    announce();
    let mut err = sys::stderr();
    write!(err, "{} ", printable(question)).and_then(|()| err.flush()).ok()?;

    let mut answer = String::new();
    sys::stdin().read_line(&mut answer).ok()?;
    Some(answer.trim().to_owned()).filter(|it| !it.is_empty())
}
