//! The access tokens of [confined](quorate_core::apps::confinement) programs. Each is valid on this
//! node until its program has stopped.

use std::fmt;
use std::sync::Arc;

use quorate_core::apps::confinement::Grant;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::words::Name;
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_programs::backend::find_user;
use quorate_runtime_tokio::host::secret;
use tokio::sync::watch;

/// The prefix of a confined program's token, which has the form `qra_APP_SECRET`.
pub const APP_TOKEN_PREFIX: &str = "qra_";

/// Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Tokens {
    issued: watch::Sender<SortedMap<Name, (String, Arc<Grant>)>>,
    /// The users of the confined applications. They outlast the tokens, as a hook may.
    users: watch::Sender<SortedMap<Name, u32>>,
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

    /// Records the user of an application, if it is confined.
    pub(crate) fn set_user(&self, definition: &Definition) {
        let user = definition.user.as_deref().filter(|_| definition.confine.is_some());
        let name = user.map(|user| user.split_once(':').map_or(user, |(name, _)| name));
        // The program of an unknown user does not start.
        let uid =
            name.and_then(|name| name.parse().ok().or_else(|| Some(find_user(name).ok()?.uid)));
        self.users.send_modify(|all| match uid {
            Some(uid) => _ = all.insert(definition.name.clone(), uid),
            None => _ = all.remove(&definition.name),
        });
    }

    /// Forgets the users of the applications that have been removed and have stopped.
    pub(crate) fn retain_users(&self, exists: impl Fn(&Name) -> bool) {
        let is_gone = |app: &&Name| !exists(app) && self.of(app).is_none();
        let gone: Vec<Name> = self.users.borrow().keys().filter(is_gone).cloned().collect();
        for app in gone {
            self.users.send_modify(|all| _ = all.remove(&app));
        }
    }

    /// Returns the users of the confined applications, each with its current token.
    pub(crate) fn users(&self) -> Vec<(u32, Option<String>)> {
        self.users.borrow().iter().map(|(app, uid)| (*uid, self.of(app))).collect()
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
