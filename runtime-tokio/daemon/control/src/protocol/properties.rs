//! The effects and requirements of a request. Each operation states its own.

use std::collections::BTreeSet;

use quorate_access::RESERVED;

use super::Blob;
use super::cluster::{FenceDoc, ReadDoc};
use super::ranges::KeysDoc;

/// How front ends and the node must treat a request.
#[derive(Clone, Debug)]
pub struct Properties<'a> {
    pub effect: Effect,
    /// Whether the request requires a running node, rather than a command that opens the data
    /// directory.
    pub needs_running_node: bool,
    /// Whether the replies have ids of nodes or maintainers, beside which a command prints their aliases.
    pub shows_ids: bool,
    /// Whether it has one reply, and may run beside the later requests of its connection.
    pub is_pipelined: bool,
    /// The request's audit log line, if it is audited.
    pub audit: Option<Audit>,
    /// The confirmation that an interactive user must give first, if any.
    pub confirmation: Option<Confirmation<'a>>,
    /// The registry keys and locks that the request changes.
    pub registry_changes: Vec<(&'a Blob, KeyChange)>,
    /// How the request reads registry keys, if it does.
    pub registry_read: Option<RegistryRead<'a>>,
    /// All that the request names in the registry. If it does not say, a token with limited rights cannot send it.
    pub resources: Option<Resources<'a>>,
    /// Whether a cluster request works on an external registry. If not, this completes the refusal.
    pub external_support: Result<(), &'static str>,
    /// Whether the request creates a cluster.
    pub founds_cluster: bool,
}

/// A read of registry keys, which is refused if it would mislead.
#[derive(Clone, Copy, Debug)]
pub struct RegistryRead<'a> {
    pub consistency: ReadDoc,
    /// The prefix of the keys, if it lists them.
    pub listed: Option<&'a [u8]>,
}

/// The parts of the registry that a caller needs the right to use.
#[derive(Clone, Debug, Default)]
pub struct Resources<'a> {
    /// Keys and lock names.
    pub keys: Vec<&'a Blob>,
    pub range: Option<&'a KeysDoc>,
    pub fence: Option<&'a FenceDoc>,
    pub leases: BTreeSet<u64>,
}

impl<'a> Resources<'a> {
    pub(crate) fn key(key: &'a Blob) -> Resources<'a> {
        Resources { keys: vec![key], ..Resources::default() }
    }

    pub(crate) fn range(range: &'a KeysDoc) -> Resources<'a> {
        Resources { range: Some(range), ..Resources::default() }
    }

    pub(crate) fn fenced(self, fence: Option<&'a FenceDoc>) -> Resources<'a> {
        Resources { fence, ..self }
    }

    pub(crate) fn with_lease(mut self, lease: impl Into<Option<u64>>) -> Resources<'a> {
        self.leases.extend(lease.into());
        self
    }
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
            shows_ids: false,
            is_pipelined: false,
            audit: None,
            confirmation: None,
            registry_changes: Vec::new(),
            registry_read: None,
            resources: None,
            external_support: Err("this request is not available"),
            founds_cluster: false,
        }
    }

    pub(crate) fn online(self) -> Properties<'a> {
        Properties { needs_running_node: true, ..self }
    }

    pub(crate) fn with_ids(self) -> Properties<'a> {
        Properties { shows_ids: true, ..self }
    }

    pub(crate) fn pipelined(self) -> Properties<'a> {
        Properties { is_pipelined: true, ..self }
    }

    pub(crate) fn audited(self, action: &'static str, subject: &str) -> Properties<'a> {
        let audit = Audit { action, subject: subject.to_owned(), frequent: false };
        Properties { audit: Some(audit), ..self }
    }

    /// The owner may delete some of Quorate's own keys, such as that of etcd's users.
    pub(crate) fn audited_if_reserved(self) -> Properties<'a> {
        match self.registry_changes.iter().find(|(key, _)| key.0.starts_with(RESERVED)) {
            Some(&(key, _)) => {
                self.audited("change reserved key", &String::from_utf8_lossy(&key.0))
            }
            None => self,
        }
    }

    pub(crate) fn audited_frequent(self, action: &'static str, subject: String) -> Properties<'a> {
        Properties { audit: Some(Audit { action, subject, frequent: true }), ..self }
    }

    pub(crate) fn confirmed(self, confirmation: Confirmation<'a>) -> Properties<'a> {
        Properties { confirmation: Some(confirmation), ..self }
    }

    pub(crate) fn of_key(self, key: &'a Blob, change: KeyChange) -> Properties<'a> {
        Properties { registry_changes: vec![(key, change)], ..self }
    }

    /// Like [`of_key`](Self::of_key), for a lock. Changes of locks are audited.
    pub(crate) fn of_lock(
        self,
        action: &'static str,
        name: &'a Blob,
        change: KeyChange,
    ) -> Properties<'a> {
        let subject = String::from_utf8_lossy(&name.0).into_owned();
        self.audited_frequent(action, subject).of_key(name, change)
    }

    pub(crate) fn reading(self, consistency: ReadDoc, listed: Option<&'a [u8]>) -> Properties<'a> {
        Properties { registry_read: Some(RegistryRead { consistency, listed }), ..self }
    }

    /// Opens the request to every token that may use all of `resources`.
    pub(crate) fn naming(self, resources: Resources<'a>) -> Properties<'a> {
        Properties { resources: Some(resources), ..self }
    }

    pub(crate) fn on_any_registry(self) -> Properties<'a> {
        Properties { external_support: Ok(()), ..self }
    }

    /// `otherwise` completes the refusal of a node whose registry is external.
    pub(crate) fn on_own_registry(self, otherwise: &'static str) -> Properties<'a> {
        Properties { external_support: Err(otherwise), ..self }
    }

    pub(crate) fn founding(self) -> Properties<'a> {
        Properties { founds_cluster: true, ..self }
    }
}

pub(crate) fn read<'a>() -> Properties<'a> {
    Properties::new(Effect::Read)
}

pub(crate) fn store_write<'a>() -> Properties<'a> {
    Properties::new(Effect::StoreWrite)
}

pub(crate) fn change<'a>() -> Properties<'a> {
    Properties::new(Effect::Change)
}
