//! What an application's access token permits: its own keys, locks and events, and whatever the setting
//! `confine` adds. The token is valid for one run.
//!
//! A program gets a token for the HTTP API, which already enforces prefixes, and not a filtered
//! control socket. It also needs its own user, since the node's user can read the node's key. The
//! cost is that it cannot run `quorate` commands.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::event::{MAX_SUBJECTS, Pattern, Subject};
use crate::values::{Name, ValidationError};

/// The feature of a node that accepts `confine` for any user, and can decode all of its lists.
#[doc(hidden)]
pub const FEATURE: &str = "grants";
/// The keys of rollouts begin with this name, so an application that has it gets no token.
const RESERVED_NAME: &str = "quorate";

/// What an application may do beyond its own keys, locks and events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "a table, as in {} or { call = [\"billing\"] }")]
#[non_exhaustive]
pub struct Confinement {
    /// The further prefixes of its keys and locks. `""` gives it the rights of a token without a prefix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    /// The stores in which it may use every key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<String>,
    /// The further subjects to which it may publish.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<Pattern>,
    /// The further subjects to which it may subscribe.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscribe: Vec<Pattern>,
    /// The services that it may call through the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub call: Vec<Name>,
}

impl Confinement {
    pub(crate) fn check(&self, app: &Name) -> Result<(), ValidationError> {
        let wrong = |why: &str| Err(ValidationError(format!("`confine` {why}")));
        if app.as_str() == RESERVED_NAME {
            return wrong(
                "would grant the keys of rollouts, which begin with `quorate/`: choose another `name`",
            );
        }
        let Confinement { keys, stores, publish, subscribe, call } = self;
        let lengths = [keys.len(), stores.len(), publish.len(), subscribe.len(), call.len()];
        if lengths.into_iter().any(|length| length > MAX_SUBJECTS) {
            return wrong(&format!("can have at most {MAX_SUBJECTS} entries in each list"));
        }
        Ok(())
    }

    /// Returns whether it needs [`FEATURE`]. 0.3.0 knows only `subscribe` and `call`, and only with a
    /// `user` who cannot be root.
    pub(crate) fn needs_feature(&self, user: Option<&str>, is_container: bool) -> bool {
        let user = user.and_then(|it| it.split(':').next()).unwrap_or("root");
        let is_unprivileged = match user.parse::<u32>() {
            Ok(id) => id != 0,
            Err(_) => user != "root" && !is_container,
        };
        let is_known = self.keys.is_empty() && self.stores.is_empty() && self.publish.is_empty();
        !is_known || !is_unprivileged
    }
}

/// The permissions of an application's token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The application.
    pub app: Name,
    /// Its setting.
    pub confinement: Confinement,
}

impl Grant {
    /// Returns the permissions of an application's token, if it gets one.
    #[must_use]
    pub fn of(app: &Name, confine: Option<&Confinement>) -> Option<Grant> {
        let confinement = confine.cloned().unwrap_or_default();
        (app.as_str() != RESERVED_NAME).then(|| Grant { app: app.clone(), confinement })
    }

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
    pub fn check_publish(&self, subject: &Subject) -> Result<(), ValidationError> {
        let mut allowed = self.subjects().take(1).chain(self.confinement.publish.iter().cloned());
        self.require(allowed.any(|it| it.matches(subject)), "publish", subject.as_str())
    }

    /// Checks that the application may subscribe to `pattern`.
    ///
    /// # Errors
    ///
    /// Explains the refusal.
    pub fn check_subscribe(&self, pattern: &Pattern) -> Result<(), ValidationError> {
        let is_covered = self.subjects().any(|it| it.covers(pattern));
        self.require(is_covered, "subscribe", &pattern.to_string())
    }

    /// Checks that the application may call `service`.
    ///
    /// # Errors
    ///
    /// Explains the refusal.
    pub fn check_call(&self, service: &Name) -> Result<(), ValidationError> {
        self.require(self.confinement.call.contains(service), "call", service.as_str())
    }

    fn require(&self, is_allowed: bool, list: &str, entry: &str) -> Result<(), ValidationError> {
        if is_allowed {
            return Ok(());
        }
        let app = &self.app;
        Err(ValidationError(format!(
            "`{app}` is confined: add `confine.{list} = [{entry:?}]` to its definition"
        )))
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

    fn read(text: &str) -> Confinement {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn a_refusal_names_the_line_that_lifts_it() {
        let publish = |text| {
            let grant = Grant::of(&"shop".parse().unwrap(), Some(&read(text))).unwrap();
            grant.check_publish(&"billing.paid".parse().unwrap())
        };
        assert!(publish("{}").unwrap_err().0.contains(r#"`confine.publish = ["billing.paid"]`"#));
        assert!(publish(r#"{"publish":["billing.paid"]}"#).is_ok());
    }

    #[test]
    fn no_application_gets_the_keys_of_rollouts_by_its_name() {
        assert_eq!(Grant::of(&"quorate".parse().unwrap(), None), None);
    }

    #[test]
    fn only_what_an_older_node_would_refuse_needs_the_feature() {
        let known = read(r#"{"call":["a"]}"#);
        assert!(!known.needs_feature(Some("shop"), false));
        assert!(!known.needs_feature(Some("1000:0"), true));
        let users = [None, Some("root"), Some("00:7"), Some("toor")];
        assert!(users.into_iter().all(|user| known.needs_feature(user, true)));
        assert!(read(r#"{"keys":["a"]}"#).needs_feature(Some("shop"), false));
    }
}
