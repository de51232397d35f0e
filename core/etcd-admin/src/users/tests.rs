use quorate_access::{Permission, Principal, Resource, authorize};

use super::*;

fn user(key: u8) -> User {
    User::new(Some("hash".into()), [key; 32])
}

fn keys(key: &str, end: &str) -> Keys {
    (key.into(), end.into())
}

/// `ada` reads from `a` up to `c` and from `c` up to `e` by two roles, and writes only `b`.
fn enabled() -> Users {
    let mut users = Users::default();
    for change in [
        Change::AddUser(ROOT.into(), user(1)),
        Change::GrantRole(ROOT.into(), ROOT.into()),
        Change::AddUser("ada".into(), user(2)),
        Change::AddRole("first".into()),
        Change::AddRole("second".into()),
        Change::GrantPermission("first".into(), keys("a", "c"), Mode::Read),
        Change::GrantPermission("first".into(), keys("b", ""), Mode::Write),
        Change::GrantPermission("second".into(), keys("c", "e"), Mode::Read),
        Change::GrantRole("ada".into(), "first".into()),
        Change::GrantRole("ada".into(), "second".into()),
        Change::Enable,
    ] {
        users.apply(change).unwrap();
    }
    users
}

fn may(users: &Users, name: &str, permission: Permission, resource: Resource<'_>) -> bool {
    authorize(Principal::User(&users.rights(name).unwrap()), permission, &[resource]).is_ok()
}

#[test]
fn a_user_has_the_permissions_of_all_its_roles_until_one_is_deleted() {
    let mut users = enabled();
    let across = Resource::Range { start: b"b", end: Some(b"d") };
    assert!(may(&users, "ada", Permission::Read, across));
    assert!(may(&users, "ada", Permission::Write, Resource::Name(b"b")));
    assert!(!may(&users, "ada", Permission::Write, Resource::Name(b"b/1")));
    assert!(!may(&users, "ada", Permission::Read, Resource::Name(b"e")));
    assert!(may(&users, ROOT, Permission::Write, Resource::Name(b"e")));
    users.apply(Change::DeleteRole("second".into())).unwrap();
    users.apply(Change::AddRole("second".into())).unwrap();
    users.apply(Change::GrantPermission("second".into(), keys("c", "e"), Mode::Read)).unwrap();
    assert!(!may(&users, "ada", Permission::Read, across));
}

#[test]
fn no_change_locks_everybody_out() {
    assert_eq!(Users::default().apply(Change::Enable), Err(Error::NoRootUser));
    let mut users = enabled();
    for change in [
        Change::DeleteUser(ROOT.into()),
        Change::RevokeRole(ROOT.into(), ROOT.into()),
        Change::DeleteRole(ROOT.into()),
    ] {
        assert_eq!(users.apply(change), Err(Error::LocksOut));
        assert_eq!(users, enabled());
    }
}

#[test]
fn a_token_ends_with_its_time_its_password_and_its_user() {
    let token = user(2).token("ada", 1_000);
    assert_eq!(enabled().bearer(&token, 999), Some("ada"));
    assert_eq!(enabled().bearer(&token, 1_000), None);
    let mut changed = enabled();
    changed.apply(Change::ChangePassword("ada".into(), user(3))).unwrap();
    assert_eq!(changed.bearer(&token, 0), None);
    let mut replaced = enabled();
    replaced.apply(Change::DeleteUser("ada".into())).unwrap();
    replaced.apply(Change::AddUser("ada".into(), user(4))).unwrap();
    assert_eq!(replaced.bearer(&token, 0), None);
}

#[test]
fn no_altered_token_is_valid() {
    let users = enabled();
    let token = user(2).token("ada", 1_000);
    assert_eq!(users.bearer(&user(2).token(ROOT, 1_000), 0), None);
    for at in 0..token.len() {
        for other in ["", "0", "9", ".", "é"] {
            let altered = [&token[..at], other, &token[at + 1..]].concat();
            assert!(altered == token || users.bearer(&altered, 0).is_none(), "{altered}");
        }
    }
}

#[test]
fn requiring_logins_adds_a_root_user_only_once() {
    let mut users = Users::default();
    users.require_logins(user(1));
    assert!(users.is_enabled && users.rights(ROOT).unwrap().is_root);

    let before = users.clone();
    users.require_logins(user(2));
    assert_eq!(users, before);
}
