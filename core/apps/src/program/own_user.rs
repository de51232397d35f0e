//! Gives a new application that runs a command, and names no `user`, a user of its own.
//!
//! The choice is stored as the definition's `user`, so deploys, rollbacks, backups and zones keep it.
//! The user's name contains its ID. Each node can therefore create the account by itself, and the
//! numeric owners of a volume's files mean the same everywhere.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::definition::Definition;
use crate::record::View;
use crate::values::{Mode, Name, ValidationError};

/// The feature of a node that knows these users.
pub const FEATURE: &str = "own-users";
/// The feature of a node that can create them.
pub const CREATES: &str = "creates-users";

const PREFIX: &str = "quorate-app-";
/// The users' IDs. They are above the ranges of `useradd`, of subordinate IDs and of systemd's
/// containers, and are positive as signed numbers.
pub const IDS: core::ops::Range<u32> = 0x7000_0000..0x7F00_0000;

/// Returns the user and group ID of `user`, if that is the name of an application's own user.
#[must_use]
pub fn id_of(user: &str) -> Option<u32> {
    let id = u32::from_str_radix(user.strip_prefix(PREFIX)?, 16).ok()?;
    (IDS.contains(&id) && name_of(id) == user).then_some(id)
}

fn name_of(id: u32) -> String {
    format!("{PREFIX}{id:x}")
}

/// Sets the `user` of a definition that is being applied, if it is to have one of its own.
/// `creates_here` is whether this node has [`CREATES`], which it may not have advertised yet.
///
/// # Errors
///
/// Fails if a node is too old to create the user. The application would otherwise stay root for good.
pub fn assign(
    view: &View,
    definition: &mut Definition,
    creates_here: bool,
) -> Result<(), ValidationError> {
    // A ring's program needs the node's socket.
    if definition.user.is_some() || definition.run.is_empty() || definition.mode == Mode::Ring {
        return Ok(());
    }

    // Its files belong to the user that it has had so far.
    let stored = view.app(&definition.name).map(|app| &app.definition);
    if let Some(stored) = stored.filter(|it| !it.run.is_empty())
        && stored.user.as_deref().is_none_or(|user| id_of(user).is_some())
    {
        definition.user.clone_from(&stored.user);
        return Ok(());
    }

    if !creates_here && view.running_nodes().all(|node| view.feature(node, CREATES).is_none()) {
        return Ok(());
    }
    let older: Vec<String> = view.lacking(FEATURE).map(|it| format!("{}", it.short())).collect();
    if !older.is_empty() {
        return Err(ValidationError(format!(
            "a new application gets a user of its own, which older versions cannot create: upgrade {}, \
             or set `user`",
            older.join(", ")
        )));
    }
    definition.user = Some(name_of(free_id(view, &definition.name)));
    Ok(())
}

/// The ID follows from the name, so that the application has the same one in each zone, and finds its
/// files again after it was removed.
fn free_id(view: &View, app: &Name) -> u32 {
    const FNV_BASIS: u32 = 0x811C_9DC5;
    const FNV_PRIME: u32 = 0x0100_0193;
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME);
    let first = IDS.start + app.as_str().bytes().fold(FNV_BASIS, mix) % (IDS.end - IDS.start);

    let taken: Vec<u32> =
        view.apps().filter_map(|(_, it)| id_of(it.definition.user.as_deref()?)).collect();
    let mut candidates = (first..IDS.end).chain(IDS);
    candidates.find(|id| !taken.contains(id)).expect("there are more IDs than applications")
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;
    use crate::record::{App, Key, encode, features_key};

    fn read(settings: &str) -> Definition {
        serde_json::from_str(&format!(r#"{{"name":"shop",{settings}}}"#)).unwrap()
    }

    fn having(definition: Definition) -> View {
        let key = Key::App(definition.name.clone()).text();
        let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
        let mut view = View::default();
        view.take(key.as_bytes(), Some(&encode(&app)));
        view
    }

    fn user(
        view: &View,
        settings: &str,
        creates_here: bool,
    ) -> Result<Option<String>, ValidationError> {
        let mut definition = read(settings);
        assign(view, &mut definition, creates_here).map(|()| definition.user)
    }

    const COMMAND: &str = r#""run":["x"]"#;

    #[test]
    fn only_a_command_without_a_user_gets_one() {
        let user = |settings| user(&View::default(), settings, true).unwrap();
        assert!(id_of(&user(COMMAND).unwrap()).is_some());
        assert_eq!(user(r#""run":["x"],"user":"root""#).as_deref(), Some("root"));
        assert_eq!(user(r#""image":"x""#), None);
        assert_eq!(user(r#""unit":"x.service""#), None);
    }

    #[test]
    fn an_existing_application_keeps_its_user() {
        assert_eq!(user(&having(read(COMMAND)), r#""run":["y"]"#, true).unwrap(), None);

        let own = Some(name_of(IDS.start));
        let view = having(Definition { user: own.clone(), ..read(COMMAND) });
        assert_eq!(user(&view, r#""run":["y"]"#, false).unwrap(), own);
    }

    #[test]
    fn two_applications_never_get_the_same_user() {
        let first = user(&View::default(), COMMAND, true).unwrap();
        let name = "other".parse().unwrap();
        let view = having(Definition { name, user: first.clone(), ..read(COMMAND) });
        let second = user(&view, COMMAND, true).unwrap();
        assert!(second.is_some() && second != first);
    }

    #[test]
    fn one_node_that_creates_users_is_enough_unless_another_is_older() {
        let mut view = View::default();
        view.take(features_key(NodeId([1; 32])).as_bytes(), Some(&encode(&[FEATURE])));
        assert_eq!(user(&view, COMMAND, false).unwrap(), None);

        view.take(features_key(NodeId([2; 32])).as_bytes(), Some(&encode(&[FEATURE, CREATES])));
        assert!(user(&view, COMMAND, false).unwrap().is_some());

        view.take(features_key(NodeId([3; 32])).as_bytes(), Some(&encode(&["settings"])));
        assert!(user(&view, COMMAND, false).unwrap_err().0.contains("upgrade"));
    }

    #[test]
    fn no_other_name_stands_for_an_id() {
        let names = ["shop", "quorate-app-0", "quorate-app-070000000", "quorate-app-7000000A"];
        assert!(names.into_iter().all(|it| id_of(it).is_none()));
    }
}
