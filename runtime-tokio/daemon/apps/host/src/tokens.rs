//! The programs' [access tokens](quorate_core::apps::definition::confinement). Each is valid on this
//! node until its program has stopped.

use std::fmt;
use std::sync::Arc;

use quorate_core::apps::definition::confinement::Grant;
use quorate_core::apps::values::Name;
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_runtime_tokio::host::secret;
use tokio::sync::watch;

/// The prefix of a program's token, which has the form `qra_APP_SECRET`.
pub const APP_TOKEN_PREFIX: &str = "qra_";

/// Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Tokens {
    issued: watch::Sender<SortedMap<Name, (String, Arc<Grant>)>>,
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.issued.borrow().keys()).finish()
    }
}

impl Tokens {
    pub(crate) fn issue(&self, grant: Grant) {
        let token = format!("{APP_TOKEN_PREFIX}{}_{}", grant.app, Hash(secret()));
        self.issued
            .send_modify(|all| drop(all.insert(grant.app.clone(), (token, Arc::new(grant)))));
    }

    pub(crate) fn revoke(&self, app: &Name) {
        self.issued.send_modify(|all| drop(all.remove(app)));
    }

    pub(crate) fn of(&self, app: &Name) -> Option<String> {
        self.issued.borrow().get(app).map(|(token, _)| token.clone())
    }

    pub(crate) fn check(&self, presented: &str) -> Option<Arc<Grant>> {
        let app: Name = presented.split('_').nth(1)?.parse().ok()?;
        let (token, grant) = self.issued.borrow().get(&app)?.clone();
        // Comparing hashes does not reveal where the tokens differ.
        (Hash::of(token.as_bytes()) == Hash::of(presented.as_bytes())).then_some(grant)
    }
}
