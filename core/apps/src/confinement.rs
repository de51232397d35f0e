//! The setting `confine`: an application that may use only its own keys, locks and events.
//!
//! The node's user and root have full control of the node, so a confined program runs as another
//! user. It reaches the node only over HTTP, with an access token for one run.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::event::{MAX_SUBJECTS, Pattern, Subject};
use crate::words::{Name, Wrong};

/// What a confined application may do beyond its own keys, locks and events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in {} or { call = [\"billing\"] }")]
#[non_exhaustive]
pub struct Confinement {
    /// The further subjects to which it may subscribe.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscribe: Vec<Pattern>,
    /// The services that it may call through the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub call: Vec<Name>,
}

impl Confinement {
    pub(crate) fn check(
        &self,
        app: &Name,
        user: Option<&str>,
        is_container: bool,
    ) -> Result<(), Wrong> {
        let wrong = |why: &str| Err(Wrong(format!("`confine` {why}")));
        let user = user.and_then(|it| it.split(':').next()).unwrap_or("root");
        let id = user.parse::<u32>();
        if user == "root" || id == Ok(0) {
            return wrong(
                "needs a `user` other than root and the node's own, who control the whole node",
            );
        }
        if is_container && id.is_err() {
            return wrong(
                "needs a container's `user` as a number: a name could be root in the image",
            );
        }
        if app.as_str() == "quorate" {
            return wrong(
                "would grant the keys of rollouts, which begin with `quorate/`: choose another `name`",
            );
        }
        if self.subscribe.len().max(self.call.len()) > MAX_SUBJECTS {
            return wrong(&format!("can have at most {MAX_SUBJECTS} entries in each list"));
        }
        Ok(())
    }
}

/// The permissions of a confined application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The application.
    pub app: Name,
    /// Its setting.
    pub confinement: Confinement,
}

impl Grant {
    /// Returns the prefix of the application's keys and locks.
    #[must_use]
    pub fn prefix(&self) -> String {
        format!("{}/", self.app)
    }

    /// Returns the patterns of all subjects to which it may subscribe, starting with its own.
    pub fn subjects(&self) -> impl Iterator<Item = Pattern> {
        let own = format!("{}.>", self.app).parse();
        own.into_iter().chain(self.confinement.subscribe.iter().cloned())
    }

    /// Checks that the application may publish to `subject`.
    ///
    /// # Errors
    ///
    /// Explains the refusal.
    pub fn check_publish(&self, subject: &Subject) -> Result<(), Wrong> {
        let is_own = self.subjects().take(1).any(|own| own.matches(subject));
        self.require(
            is_own,
            &format!("it may publish only to subjects that begin with `{}.`", self.app),
        )
    }

    /// Checks that the application may subscribe to `pattern`.
    ///
    /// # Errors
    ///
    /// Explains the refusal.
    pub fn check_subscribe(&self, pattern: &Pattern) -> Result<(), Wrong> {
        let is_covered = self.subjects().any(|it| it.covers(pattern));
        self.require(is_covered, &format!("add `{pattern}` to its `confine.subscribe`"))
    }

    /// Checks that the application may call `service`.
    ///
    /// # Errors
    ///
    /// Explains the refusal.
    pub fn check_call(&self, service: &Name) -> Result<(), Wrong> {
        self.require(
            self.confinement.call.contains(service),
            &format!("add `{service}` to its `confine.call`"),
        )
    }

    fn require(&self, is_allowed: bool, advice: &str) -> Result<(), Wrong> {
        is_allowed
            .then_some(())
            .ok_or_else(|| Wrong(format!("`{}` is confined: {advice}", self.app)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_and_similar_names_grant_nothing_more() {
        let confinement = serde_json::from_str(r#"{"subscribe":["billing.*"]}"#).unwrap();
        let grant = Grant { app: "shop".parse().unwrap(), confinement };
        let subscribes = |it: &str| grant.check_subscribe(&it.parse().unwrap()).is_ok();
        assert!(["shop.>", "shop.*.a", "billing.paid", "billing.*"].into_iter().all(subscribes));
        assert!(
            ![">", "*.paid", "shop2.a", "billing.>", "billing.a.b"].into_iter().any(subscribes)
        );
        let publishes = |it: &str| grant.check_publish(&it.parse().unwrap()).is_ok();
        assert!(publishes("shop.sold") && !publishes("billing.paid") && !publishes("shops.a"));
    }

    #[test]
    fn root_cannot_be_confined() {
        let accepts =
            |user| Confinement::default().check(&"shop".parse().unwrap(), user, true).is_ok();
        assert!(![None, Some("root"), Some("00:7"), Some("toor")].into_iter().any(accepts));
        assert!(accepts(Some("1000:0")));
    }
}
