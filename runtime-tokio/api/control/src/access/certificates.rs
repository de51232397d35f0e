//! The `tls` check of `doctor`, which fails if the etcd listener could not reload its certificate files.

use std::sync::{Mutex, PoisonError};

use crate::protocol::CheckDoc;

static RELOAD_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// Records what went wrong in the latest attempt to reload the files.
pub fn note_reload(error: Option<&str>) {
    *RELOAD_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = error.map(str::to_owned);
}

pub(crate) fn examine() -> Option<CheckDoc> {
    let finding = RELOAD_ERROR.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
    Some(CheckDoc::fail("tls", finding))
}
