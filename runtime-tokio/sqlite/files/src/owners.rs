//! Users and groups. They are stored by name, because machines may number them differently.

use std::collections::BTreeMap;
use std::io;

use nix::unistd::{Group, User, getegid, geteuid};

type Names = [Option<String>; 2];

/// A cache of this machine's accounts.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    names: BTreeMap<[u32; 2], Names>,
    ids: BTreeMap<Names, [u32; 2]>,
}

impl Owners {
    pub(crate) fn names(&mut self, [uid, gid]: [u32; 2], is_numeric: bool) -> Names {
        let name = |id: u32, own: u32, name: Option<String>| {
            (id != own).then(|| name.filter(|_| !is_numeric).unwrap_or_else(|| id.to_string()))
        };
        let look_up = || {
            let user = User::from_uid(uid.into()).ok().flatten().map(|it| it.name);
            let group = Group::from_gid(gid.into()).ok().flatten().map(|it| it.name);
            [name(uid, geteuid().as_raw(), user), name(gid, getegid().as_raw(), group)]
        };
        self.names.entry([uid, gid]).or_insert_with(look_up).clone()
    }

    pub(crate) fn ids(&mut self, names: &Names) -> io::Result<[u32; 2]> {
        if let Some(ids) = self.ids.get(names) {
            return Ok(*ids);
        }
        let id = |kind: &str, name: &Option<String>, own: u32, find: fn(&str) -> Option<u32>| {
            let Some(name) = name else { return Ok(own) };
            name.parse().ok().or_else(|| find(name)).ok_or_else(|| {
                io::Error::other(format!("there is no {kind} `{name}` on this machine: create it with `{kind}add --system {name}`"))
            })
        };
        let ids = [
            id("user", &names[0], geteuid().as_raw(), |it| {
                Some(User::from_name(it).ok()??.uid.as_raw())
            })?,
            id("group", &names[1], getegid().as_raw(), |it| {
                Some(Group::from_name(it).ok()??.gid.as_raw())
            })?,
        ];
        self.ids.insert(names.clone(), ids);
        Ok(ids)
    }
}
