//! etcd's users and roles. This module yields a user's [`Rights`], and the access policy decides.
//!
//! Hashing a password takes a tenth of a second, so the host does it. A login token is the user's
//! name and an expiry time with a MAC, so every member verifies it without a write. The MAC's key is
//! replaced with the password, which ends all of that user's sessions. [`logins`](crate::logins)
//! extends the time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use data_encoding::HEXLOWER;
use quorate_access::Rights;
use serde::{Deserialize, Serialize};

use crate::Record;

#[cfg(test)]
mod tests;

/// The user that must exist while authentication is enabled, and the role that may do everything.
pub const ROOT: &str = "root";

/// Maximum length of the name of a user or a role, in bytes.
pub const MAX_NAME_BYTES: usize = 512;

/// A user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct User {
    /// The bcrypt hash. A user without one authenticates only with a certificate.
    pub password_hash: Option<String>,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    token_key: [u8; 32],
}

/// Omits the secrets.
impl core::fmt::Debug for User {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.roles.fmt(f)
    }
}

/// An authentic login token, which may have expired.
#[non_exhaustive]
pub struct Login<'a> {
    /// The name of its user.
    pub name: &'a str,
    pub(crate) id: [u8; 32],
    pub(crate) expires_ms: u64,
}

/// Omits the id, which is the token's secret.
impl core::fmt::Debug for Login<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.name.fmt(f)
    }
}

/// What a role may do with some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Mode {
    /// Read and watch them.
    Read,
    /// Put and delete them.
    Write,
    /// Both.
    ReadWrite,
}

/// Keys in etcd's notation: a key and a `range_end`, which is empty for one key, and one zero byte
/// for all keys from the first on.
pub type Keys = (Vec<u8>, Vec<u8>);

/// A role's permissions.
pub type Role = BTreeMap<Keys, Mode>;

/// A change. Users and roles are given by name.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Change {
    /// Requires clients to authenticate.
    Enable,
    /// Lets every client do everything.
    Disable,
    /// Adds a user.
    AddUser(String, User),
    /// Gives a user the password of another value.
    ChangePassword(String, User),
    /// Deletes a user.
    DeleteUser(String),
    /// Gives a user a role.
    GrantRole(String, String),
    /// Takes a role from a user.
    RevokeRole(String, String),
    /// Adds a role.
    AddRole(String),
    /// Deletes a role, and takes it from all users.
    DeleteRole(String),
    /// Gives a role a permission, which replaces one for the same keys.
    GrantPermission(String, Keys, Mode),
    /// Takes from a role its permission for exactly these keys.
    RevokePermission(String, Keys),
}

/// Why a change is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// Enabling needs the user [`ROOT`].
    NoRootUser,
    /// Enabling needs the user [`ROOT`] to have that role.
    NoRootRole,
    /// The change would leave no user who can administer the cluster.
    LocksOut,
    /// A user's name is empty.
    EmptyUser,
    /// A role's name is empty.
    EmptyRole,
    /// A name has more than [`MAX_NAME_BYTES`].
    LongName,
    /// A user has this name.
    UserExists,
    /// No user has this name.
    UserNotFound,
    /// A role has this name.
    RoleExists,
    /// No role has this name.
    RoleNotFound,
    /// The user does not have the role.
    RoleNotGranted,
    /// The role has no permission for these keys.
    PermissionNotGranted,
    /// The range contains no key.
    EmptyRange,
}

/// All users and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Users {
    /// Whether clients must authenticate.
    pub is_enabled: bool,
    /// The number of changes so far.
    pub revision: u64,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
    /// The roles, by name.
    pub roles: BTreeMap<String, Role>,
}

impl Record for Users {
    const KEY: &'static str = ".quorate/etcd/users";
}

impl User {
    /// Returns a user without roles. `token_key` must be random.
    #[must_use]
    pub fn new(password_hash: Option<String>, token_key: [u8; 32]) -> User {
        User { password_hash, roles: BTreeSet::new(), token_key }
    }

    fn mac(&self, claim: &str) -> blake3::Hash {
        blake3::keyed_hash(&self.token_key, claim.as_bytes())
    }

    /// Returns a login token of this user, whose name is `name`.
    #[must_use]
    pub fn token(&self, name: &str, expires_ms: u64) -> String {
        // A header can contain only ASCII.
        let name = HEXLOWER.encode(name.as_bytes());
        let claim = format!("{name}.{expires_ms}");
        format!("{claim}.{}", self.mac(&claim))
    }

    /// Returns a value that changes with the password.
    #[must_use]
    pub fn credential(&self) -> [u8; 32] {
        self.mac("").into()
    }
}

fn check_name(name: &str, if_empty: Error) -> Result<(), Error> {
    match name.len() {
        0 => Err(if_empty),
        1..=MAX_NAME_BYTES => Ok(()),
        _ => Err(Error::LongName),
    }
}

fn ensure(holds: bool, otherwise: Error) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Users {
    /// Applies a change.
    ///
    /// # Errors
    ///
    /// Returns why it is refused. Nothing has changed then.
    pub fn apply(&mut self, change: Change) -> Result<(), Error> {
        let is_vital = |name: &str| self.is_enabled && name == ROOT;
        match change {
            Change::Enable => {
                let root = self.users.get(ROOT).ok_or(Error::NoRootUser)?;
                ensure(root.roles.contains(ROOT), Error::NoRootRole)?;
                self.is_enabled = true;
            }
            Change::Disable => self.is_enabled = false,
            Change::AddUser(name, user) => {
                check_name(&name, Error::EmptyUser)?;
                ensure(!self.users.contains_key(&name), Error::UserExists)?;
                self.users.insert(name, user);
            }
            Change::ChangePassword(name, new) => {
                let user = self.user(&name)?;
                // As in etcd, a user that was added without a password never gets one.
                user.password_hash = user.password_hash.as_ref().and(new.password_hash);
                user.token_key = new.token_key;
            }
            Change::DeleteUser(name) => {
                ensure(!is_vital(&name), Error::LocksOut)?;
                self.users.remove(&name).ok_or(Error::UserNotFound)?;
            }
            Change::GrantRole(name, role) => {
                let exists = role == ROOT || self.roles.contains_key(&role);
                let user = self.user(&name)?;
                ensure(exists, Error::RoleNotFound)?;
                user.roles.insert(role);
            }
            Change::RevokeRole(name, role) => {
                ensure(!(is_vital(&name) && role == ROOT), Error::LocksOut)?;
                ensure(self.user(&name)?.roles.remove(&role), Error::RoleNotGranted)?;
            }
            Change::AddRole(name) => {
                check_name(&name, Error::EmptyRole)?;
                ensure(!self.roles.contains_key(&name), Error::RoleExists)?;
                self.roles.insert(name, Role::new());
            }
            Change::DeleteRole(name) => {
                ensure(!is_vital(&name), Error::LocksOut)?;
                self.roles.remove(&name).ok_or(Error::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(&name);
                }
            }
            Change::GrantPermission(name, keys, mode) => {
                let (key, end) = &keys;
                let has_keys = matches!(end[..], [] | [0]) || key < end;
                ensure(!key.is_empty() && has_keys, Error::EmptyRange)?;
                self.roles.get_mut(&name).ok_or(Error::RoleNotFound)?.insert(keys, mode);
            }
            Change::RevokePermission(name, keys) => {
                let role = self.roles.get_mut(&name).ok_or(Error::RoleNotFound)?;
                role.remove(&keys).ok_or(Error::PermissionNotGranted)?;
            }
        }
        self.revision += 1;
        Ok(())
    }

    /// Enables authentication, with `root` as the user [`ROOT`]. If it is enabled already, nothing
    /// changes, so a repeated import does not undo a new password.
    pub fn require_logins(&mut self, mut root: User) {
        if self.is_enabled {
            return;
        }
        root.roles.insert(ROOT.into());
        self.users.insert(ROOT.into(), root);
        self.apply(Change::Enable).expect("the root user has the root role");
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Error> {
        self.users.get_mut(name).ok_or(Error::UserNotFound)
    }

    /// Returns what the user `name` may do, or `None` if there is no such user.
    #[must_use]
    pub fn rights(&self, name: &str) -> Option<Rights> {
        let user = self.users.get(name)?;
        let ranges = |excluded: Mode| {
            let permissions = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
            let granted = permissions.filter(|(_, mode)| **mode != excluded);
            granted.map(|(keys, _)| half_open(keys)).collect()
        };
        let is_root = user.roles.contains(ROOT);
        Some(Rights::new(name.into(), is_root, ranges(Mode::Write), ranges(Mode::Read)))
    }

    /// Returns the name of the user whose login token this is, if it is valid without an extension.
    #[must_use]
    pub fn bearer(&self, token: &str, now_ms: u64) -> Option<&str> {
        self.login(token).filter(|login| now_ms < login.expires_ms).map(|login| login.name)
    }

    /// Reads a login token. Returns `None` unless it was issued for its user's current password.
    #[must_use]
    pub fn login(&self, token: &str) -> Option<Login<'_>> {
        let (claim, mac) = token.rsplit_once('.')?;
        let (name, expires_ms) = claim.split_once('.')?;
        let name = HEXLOWER.decode(name.as_bytes()).ok()?;
        let (name, user) = self.users.get_key_value(str::from_utf8(&name).ok()?)?;
        // Hashes are compared in constant time.
        let mac = blake3::Hash::from_hex(mac).ok().filter(|mac| user.mac(claim) == *mac)?;
        Some(Login { name, id: mac.into(), expires_ms: expires_ms.parse().ok()? })
    }
}

fn half_open((key, end): &Keys) -> (Vec<u8>, Option<Vec<u8>>) {
    let end = match end[..] {
        [] => Some([&key[..], &[0]].concat()),
        [0] => None,
        _ => Some(end.clone()),
    };
    (key.clone(), end)
}
