//! What the receiver of an export asks for.

use quorate_backup::Contents;

use crate::protocol::backup::ExportReceiver;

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
    /// Returns what a command wants. One of 0.3.0 sends no `receiver`.
    pub(crate) fn by_command(receiver: Option<ExportReceiver>, is_encrypted: bool) -> Wanted {
        let scope = if receiver.is_some() { Scope::Everything } else { Scope::WithoutPrograms };
        Wanted { scope, is_encrypted, known: receiver.map_or_default(|it| it.known) }
    }

    /// Returns whether the receiver has the bytes of this part.
    pub(super) fn knows(&self, contents: &Contents) -> bool {
        self.known.iter().any(|known| known.has_bytes_of(contents))
    }
}
