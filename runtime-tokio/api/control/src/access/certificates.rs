//! The `tls` check of `doctor`, which fails if the etcd listener could not reload its certificate files.

use std::sync::{Mutex, PoisonError};

use crate::protocol::CheckDoc;

static RELOAD_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// Records the result of the latest attempt to reload the files.
pub fn note_reload(error: Option<&str>) {
    *RELOAD_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = error.map(str::to_owned);
}

pub(crate) fn examine() -> Option<CheckDoc> {
    let error = RELOAD_ERROR.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
    let finding = format!(
        "the etcd listener still uses its previous certificates and revocations, and would not \
         start again: {error}"
    );
    Some(CheckDoc::fail("tls", finding))
}
