//! Who may do what, on every listener.
//!
//! A listener authenticates the sender, and translates its request into a [`Permission`] and the
//! [`Resource`]s that it names. [`authorize`] decides, and [`trail`] selects what is audited.
//! A listener has no rules of its own.
#![no_std]
#![deny(missing_docs)]

extern crate alloc;

mod rights;
#[cfg(test)]
mod tests;

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub use rights::{Range, Rights};

/// The prefix of the keys and lock names that Quorate uses itself.
pub const RESERVED: &[u8] = b".quorate/";

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Principal<'a> {
    /// The bearer of the owner's token or of an admin token, or any client of a listener that is
    /// configured to trust all.
    Owner,
    /// The bearer of an access token.
    Token {
        /// The token's id.
        id: &'a str,
        /// The prefix of its keys and lock names. It is empty for an unrestricted token.
        prefix: &'a [u8],
        /// Whether it may read.
        reads: bool,
        /// Whether it may write.
        writes: bool,
    },
    /// An application.
    App {
        /// The prefix of its keys and lock names.
        prefix: &'a str,
        /// The further prefixes that its definition grants.
        granted: &'a [String],
    },
    /// An etcd user. Only the listener for etcd clients knows them.
    User(&'a Rights),
    /// A sender who has not authenticated.
    Anonymous,
}

/// What an operation requires of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Permission {
    /// Nothing. The response may be read by another site's page.
    Nothing,
    /// No authentication, but a browser must not send it for another site's page. The response may
    /// contain more for a sender who does authenticate.
    Host,
    /// No authentication, but the response depends on the sender.
    Whoever,
    /// Any authenticated sender. The operation checks its parts one by one.
    Known,
    /// Reading the resources that the request names.
    Read,
    /// Changing the resources that the request names.
    Write,
    /// Reading more than single keys, which a prefix does not cover.
    ReadAll,
    /// Changing more than single keys, which a prefix does not cover.
    WriteAll,
    /// Calling a service through the node, which may both read and change its data.
    Call,
    /// Administration.
    Owner,
}

/// Something that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource<'a> {
    /// A key, a lock name, a subject, or all that begin with these bytes.
    Name(&'a [u8]),
    /// The registry's keys from `start` up to `end`. A range never includes a reserved key.
    Range {
        /// The first key.
        start: &'a [u8],
        /// The key after the last one, or `None` for all keys from `start` on.
        end: Option<&'a [u8]>,
    },
    /// A lease that is renewed, revoked, or given a key or a lock.
    Lease(&'a Lease),
}

/// What the registry knows about a lease. Lease ids are not secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The [lease owner](Principal::lease_owner) to whom it was granted, if one was recorded.
    pub granted_to: Option<Vec<u8>>,
    /// Whether its client chose the id, as etcd's clients do. No owner is recorded then.
    pub is_chosen: bool,
    /// Its lock names, its first and last key, and one of its reserved keys if it has any. For a
    /// [`Principal::User`], all of its keys.
    pub attached: Vec<Vec<u8>>,
}

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Denial {
    /// The sender has not authenticated.
    Anonymous,
    /// The operation is administrative.
    OwnerOnly,
    /// The token may not write.
    ReadOnly,
    /// The token may not read.
    WriteOnly,
    /// The operation is not about single keys, and the sender has a prefix.
    Restricted,
    /// A key or a name is outside the sender's prefix.
    OutsidePrefix,
    /// A key is outside the ranges of the user's roles.
    OutsideRanges,
    /// A key or a name is one of Quorate's own.
    Reserved,
    /// The lease is not the sender's.
    ForeignLease,
    /// Quorate runs an application or announces a node under the lease.
    InternalLease,
}

/// What the audit log keeps of a request, apart from the records of administrative changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trail {
    /// Nothing.
    None,
    /// A line in the node's log.
    Line,
    /// A record that all members keep.
    Record,
}

/// Decides whether `principal` may perform an operation that needs `permission` on `resources`.
///
/// # Errors
///
/// Returns the first reason for refusing it.
pub fn authorize(
    principal: Principal<'_>,
    permission: Permission,
    resources: &[Resource<'_>],
) -> Result<(), Denial> {
    if let Principal::User(rights) = principal {
        return authorize_user(rights, permission, resources);
    }
    check_permission(principal, permission)?;
    resources.iter().try_for_each(|resource| check_resource(principal, *resource))
}

/// Returns what the audit log keeps of a request that needed `permission`.
#[must_use]
pub fn trail(principal: Principal<'_>, permission: Permission, was_denied: bool) -> Trail {
    match (principal, permission) {
        (Principal::Owner | Principal::Anonymous, _) => Trail::None,
        _ if was_denied => Trail::Record,
        (_, Permission::Write | Permission::WriteAll) => Trail::Line,
        _ => Trail::None,
    }
}

fn authorize_user(
    rights: &Rights,
    permission: Permission,
    resources: &[Resource<'_>],
) -> Result<(), Denial> {
    let ranges = match permission {
        Permission::Owner | Permission::Call if !rights.is_root => return Err(Denial::OwnerOnly),
        Permission::Read | Permission::ReadAll => &rights.reads,
        _ => &rights.writes,
    };
    if matches!(permission, Permission::ReadAll | Permission::WriteAll) && !ranges.covers_all() {
        return Err(Denial::Restricted);
    }
    let is_reserved = |name: &Vec<u8>| name.starts_with(RESERVED);
    let check = |resource: &Resource<'_>| match *resource {
        Resource::Name(name) if name.starts_with(RESERVED) => Err(Denial::Reserved),
        Resource::Name(name) if !ranges.contains(name) => Err(Denial::OutsideRanges),
        Resource::Range { start, end } if !ranges.covers(start, end) => Err(Denial::OutsideRanges),
        Resource::Lease(lease) if lease.attached.iter().any(is_reserved) => {
            Err(Denial::InternalLease)
        }
        Resource::Lease(lease) if !lease.attached.iter().all(|key| ranges.contains(key)) => {
            Err(Denial::ForeignLease)
        }
        Resource::Name(_) | Resource::Range { .. } | Resource::Lease(_) => Ok(()),
    };
    resources.iter().try_for_each(check)
}

fn check_permission(principal: Principal<'_>, permission: Permission) -> Result<(), Denial> {
    let (reads, writes, is_wide) = match permission {
        Permission::Nothing | Permission::Host | Permission::Whoever => return Ok(()),
        Permission::Known | Permission::Owner => (false, false, false),
        Permission::Read => (true, false, false),
        Permission::Write => (false, true, false),
        Permission::ReadAll => (true, false, true),
        Permission::WriteAll => (false, true, true),
        Permission::Call => (true, true, true),
    };
    match principal {
        Principal::Owner => Ok(()),
        Principal::Anonymous => Err(Denial::Anonymous),
        _ if permission == Permission::Owner => Err(Denial::OwnerOnly),
        Principal::Token { writes: false, .. } if writes => Err(Denial::ReadOnly),
        Principal::Token { reads: false, .. } if reads => Err(Denial::WriteOnly),
        // Its definition lists the services that it may call.
        Principal::App { .. } if permission == Permission::Call => Ok(()),
        _ if is_wide && !principal.has_name(b"") => Err(Denial::Restricted),
        Principal::Token { .. } | Principal::App { .. } | Principal::User(_) => Ok(()),
    }
}

fn check_resource(principal: Principal<'_>, resource: Resource<'_>) -> Result<(), Denial> {
    let has_range = |start, end| principal.prefixes().any(|it| is_within(it, start, end));
    match (principal, resource) {
        (Principal::Owner, _) => Ok(()),
        (Principal::Anonymous, _) => Err(Denial::Anonymous),
        (_, Resource::Name(name)) if !principal.has_name(name) => Err(Denial::OutsidePrefix),
        (_, Resource::Name(name)) if name.starts_with(RESERVED) => Err(Denial::Reserved),
        (_, Resource::Range { start, end }) if !has_range(start, end) => Err(Denial::OutsidePrefix),
        (_, Resource::Name(_) | Resource::Range { .. }) => Ok(()),
        (_, Resource::Lease(lease)) => check_lease(principal, lease),
    }
}

/// Ending a lease deletes its keys and releases its locks, and renewing it keeps them.
fn check_lease(principal: Principal<'_>, lease: &Lease) -> Result<(), Denial> {
    if let Some(owner) = principal.lease_owner() {
        let is_within = |name: &Vec<u8>| principal.has_name(name);
        let is_own = match lease.is_chosen {
            true => lease.attached.iter().all(is_within),
            false => lease.granted_to.as_deref() == Some(owner.as_bytes()),
        };
        if !is_own {
            return Err(Denial::ForeignLease);
        }
    }
    let is_internal = lease.attached.iter().any(|name| name.starts_with(RESERVED));
    if is_internal { Err(Denial::InternalLease) } else { Ok(()) }
}

/// Returns whether every key from `start` up to `end` begins with `prefix`.
fn is_within(prefix: &[u8], start: &[u8], end: Option<&[u8]>) -> bool {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return start.starts_with(prefix);
    };
    let mut after = prefix[..=last].to_vec();
    after[last] += 1;
    start.starts_with(prefix) && end.is_some_and(|end| end <= &after[..])
}

impl<'a> Principal<'a> {
    /// Returns the prefix of the keys and names that it may use.
    #[must_use]
    pub fn prefix(self) -> &'a [u8] {
        match self {
            Principal::Token { prefix, .. } => prefix,
            Principal::App { prefix, .. } => prefix.as_bytes(),
            Principal::Owner | Principal::User(_) | Principal::Anonymous => &[],
        }
    }

    /// Returns its own prefix, and those that it was granted.
    fn prefixes(self) -> impl Iterator<Item = &'a [u8]> {
        let granted: &[String] = match self {
            Principal::App { granted, .. } => granted,
            _ => &[],
        };
        core::iter::once(self.prefix()).chain(granted.iter().map(String::as_bytes))
    }

    fn has_name(self, name: &[u8]) -> bool {
        self.prefixes().any(|prefix| name.starts_with(prefix))
    }

    /// Returns the name under which its leases are recorded, if it has a prefix.
    #[must_use]
    pub fn lease_owner(self) -> Option<&'a str> {
        match self {
            Principal::Token { id, prefix: [_, ..], .. } => Some(id),
            Principal::App { prefix, .. } => Some(prefix),
            _ => None,
        }
    }
}

impl Denial {
    /// Returns the message for the sender.
    #[must_use]
    pub fn explain(self, principal: Principal<'_>) -> String {
        let prefix = String::from_utf8_lossy(principal.prefix());
        let app = prefix.trim_end_matches('/');
        let is_app = matches!(principal, Principal::App { .. });
        let text = match self {
            Denial::OwnerOnly if is_app => {
                return format!(
                    "`{app}` is confined, and this needs a token from `quorate token create NAME --admin`: \
                     pass one in `secrets`"
                );
            }
            Denial::Restricted if is_app => {
                return format!(
                    "`{app}` is confined to its own keys, locks and events, and this needs all of them: \
                     add `confine.keys = [\"\"]` to its definition"
                );
            }
            Denial::OutsidePrefix if is_app => {
                return format!(
                    "`{app}` is confined to keys and locks that begin with `{prefix}`: for others, add \
                     `confine.keys = [\"PREFIX\"]` to its definition"
                );
            }
            Denial::OutsidePrefix => {
                return format!(
                    "the token is restricted to keys and names that begin with `{prefix}`"
                );
            }
            Denial::Anonymous => "a token is required: create one with `quorate token create`",
            Denial::OwnerOnly => {
                "only the user who owns the node can do this, with the owner's token or one from `quorate token create NAME --admin`"
            }
            Denial::OutsideRanges => "no role of the user has a permission for these keys",
            Denial::ReadOnly => "the token is read-only",
            Denial::WriteOnly => "the token is write-only",
            Denial::Restricted => {
                "the token is restricted to a key prefix, and this operation requires unrestricted access"
            }
            Denial::Reserved => {
                "only the user who owns the node can access this, with the owner's token or an admin token"
            }
            Denial::ForeignLease => "the lease has ended, or was not granted to this token",
            Denial::InternalLease => {
                "the lease is one of Quorate's own, and no token may use it: check the lease id"
            }
        };
        text.to_owned()
    }
}
