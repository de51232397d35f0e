//! The effects and requirements of a request. Each family of requests states them beside its enum.
//!
//! No arm there may be a wildcard: a new request must not compile until its properties are stated.

use quorate_access::RESERVED;

use super::Blob;

/// How front ends and the node must treat a request.
#[derive(Clone, Debug)]
pub struct Properties<'a> {
    pub effect: Effect,
    /// Whether the request requires a running node, rather than a command that opens the data
    /// directory.
    pub needs_running_node: bool,
    /// The request's audit log line, if it is audited.
    pub audit: Option<Audit>,
    /// The confirmation that an interactive user must give first, if any.
    pub confirmation: Option<Confirmation<'a>>,
    /// The registry keys and locks that the request changes.
    pub registry_changes: Vec<(&'a Blob, KeyChange)>,
}

/// What a request changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The request changes nothing, so a missing reply leaves no uncertainty.
    Read,
    /// The request writes to the store that it is sent to, so a closed store refuses it.
    StoreWrite,
    /// The request changes other state, such as the cluster, the node or a mirror.
    Change,
}

/// The description of a request in the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audit {
    pub action: &'static str,
    /// The object of the action, as the caller named it. Never a ticket or a token.
    pub subject: String,
    /// Whether programs may send the request thousands of times per second, so that its audit lines
    /// are rate-limited.
    pub frequent: bool,
}

/// How a destructive request is confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation<'a> {
    /// The node describes the consequences, and the request is then repeated with `yes`.
    Preview,
    /// A fixed question.
    Question(&'static str),
    /// A question in which `{}` is replaced by a node or store id, which the caller may have
    /// abbreviated.
    AboutId(&'static str, &'a str),
}

/// What happens to a registry key or a lock name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// The key is written, or the lock is acquired.
    Set,
    /// The key is deleted, or the lock is released.
    Clear,
}

impl<'a> Properties<'a> {
    fn new(effect: Effect) -> Properties<'a> {
        Properties {
            effect,
            needs_running_node: false,
            audit: None,
            confirmation: None,
            registry_changes: Vec::new(),
        }
    }

    pub(super) fn online(self) -> Properties<'a> {
        Properties { needs_running_node: true, ..self }
    }

    pub(super) fn audited(self, action: &'static str, subject: &str) -> Properties<'a> {
        let audit = Audit { action, subject: subject.to_owned(), frequent: false };
        Properties { audit: Some(audit), ..self }
    }

    /// The owner may delete some of Quorate's own keys, such as that of etcd's users.
    pub(super) fn audited_if_reserved(self) -> Properties<'a> {
        match self.registry_changes.iter().find(|(key, _)| key.0.starts_with(RESERVED)) {
            Some(&(key, _)) => {
                self.audited("change reserved key", &String::from_utf8_lossy(&key.0))
            }
            None => self,
        }
    }

    pub(super) fn audited_frequent(self, action: &'static str, subject: String) -> Properties<'a> {
        Properties { audit: Some(Audit { action, subject, frequent: true }), ..self }
    }

    pub(super) fn confirmed(self, confirmation: Confirmation<'a>) -> Properties<'a> {
        Properties { confirmation: Some(confirmation), ..self }
    }

    pub(super) fn of_key(self, key: &'a Blob, change: KeyChange) -> Properties<'a> {
        Properties { registry_changes: vec![(key, change)], ..self }
    }
}

pub(super) fn read<'a>() -> Properties<'a> {
    Properties::new(Effect::Read)
}

pub(super) fn store_write<'a>() -> Properties<'a> {
    Properties::new(Effect::StoreWrite)
}

pub(super) fn change<'a>() -> Properties<'a> {
    Properties::new(Effect::Change)
}

#[cfg(test)]
mod tests {
    use crate::protocol::Request;
    use crate::protocol::mirror::MirrorRequest;
    use crate::protocol::token::TokenRequest;

    #[test]
    fn the_audit_log_has_no_tickets_or_tokens() {
        let subject = |request: Request| request.properties().audit.unwrap().subject;
        let mirror = |mirror: &str| Request::Mirror {
            ask: MirrorRequest::Use {
                mirror: mirror.into(),
                priority: 0,
                stores: Vec::new(),
                all_stores: false,
                plaintext: false,
            },
        };
        let revoke = TokenRequest::Revoke { id: "qrt_1a2b3c4d_secret".into() };
        assert_eq!(subject(Request::Join { ticket: "quorate1secret".into() }), "");
        assert_eq!(subject(Request::Token { ask: revoke }), "1a2b3c4d");
        assert_eq!(subject(mirror("quorate-mirror1secret")), "");
        assert_eq!(subject(mirror("27aa@m.example:4470")), "27aa");
        assert_eq!(Request::Status { quick: false }.properties().audit, None);
    }
}
