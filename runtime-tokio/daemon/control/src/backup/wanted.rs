//! What the receiver of an export asks for.

use quorate_backup::Contents;

/// Which data a backup covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Everything,
    /// Everything but the applications' databases, directories and volumes.
    WithoutData,
    /// Everything that a command of 0.3.0 can store, which knows neither images nor plain artifacts.
    WithoutPrograms,
}

/// What an export is to send.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub scope: Scope,
    /// Whether the receiver encrypts the backup. Otherwise it gets no secret and no encrypted store.
    pub is_encrypted: bool,
    /// The parts that the receiver has already, and whose contents never change.
    pub known: Vec<Contents>,
}

impl Wanted {
    /// Returns what a command of 0.3.0 wants.
    pub(crate) fn by_old_command(is_encrypted: bool) -> Wanted {
        Wanted { scope: Scope::WithoutPrograms, is_encrypted, known: Vec::new() }
    }

    /// Returns whether the receiver has the bytes of this part.
    pub(super) fn knows(&self, contents: &Contents) -> bool {
        self.known.iter().any(|known| known.has_bytes_of(contents))
    }
}
