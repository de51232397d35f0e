//! Users and groups. They are stored by name, because machines may number them differently.

use std::collections::BTreeMap;

use nix::unistd::{getegid, geteuid};
use quorate_platform::users;

type Names = [Option<String>; 2];

/// A cache of this machine's accounts.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    names: BTreeMap<[u32; 2], Names>,
    ids: BTreeMap<Names, [Option<u32>; 2]>,
}

impl Owners {
    pub(crate) fn names(&mut self, [uid, gid]: [u32; 2], is_numeric: bool) -> Names {
        let name = |id: u32, own: u32, find: fn(&str) -> Option<String>| {
            let number = (id != own).then(|| id.to_string())?;
            Some((!is_numeric).then_some(&number).and_then(|it| find(it)).unwrap_or(number))
        };
        let look_up = || {
            [
                name(uid, geteuid().as_raw(), |it| Some(users::find(it).ok()??.name)),
                name(gid, getegid().as_raw(), |it| Some(users::find_group(it)?.0)),
            ]
        };
        self.names.entry([uid, gid]).or_insert_with(look_up).clone()
    }

    /// Returns whether the archived `names` have become `ids` only because this machine lacks one.
    pub(crate) fn is_substitute(&mut self, ids: [u32; 2], names: &Names) -> bool {
        self.find(names).contains(&None) && self.ids(names) == ids
    }

    /// The node's own user or group replaces a missing one, so that one file cannot stop a failover.
    pub(crate) fn ids(&mut self, names: &Names) -> [u32; 2] {
        let [user, group] = self.find(names);
        [user.unwrap_or(geteuid().as_raw()), group.unwrap_or(getegid().as_raw())]
    }

    fn find(&mut self, names: &Names) -> [Option<u32>; 2] {
        let id = |name: &Option<String>, own: u32, find: fn(&str) -> Option<u32>| match name {
            Some(name) => name.parse().ok().or_else(|| find(name)),
            None => Some(own),
        };
        let look_up = || {
            [
                id(&names[0], geteuid().as_raw(), |it| Some(users::find(it).ok()??.uid)),
                id(&names[1], getegid().as_raw(), |it| Some(users::find_group(it)?.1)),
            ]
        };
        *self.ids.entry(names.clone()).or_insert_with(look_up)
    }
}
