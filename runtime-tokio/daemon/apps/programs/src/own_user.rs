//! Whether this machine can give applications their [own users](quorate_core::apps::program::own_user).

use std::env;

use quorate_core::apps::program::own_user::IDS;
use quorate_platform::users;

/// On a node with this environment variable, new applications keep the node's user.
pub const OPT_OUT: &str = "QUORATE_NO_APP_USERS";

/// Returns whether this node asks for new applications to get their own users.
#[must_use]
pub fn is_offered() -> bool {
    // A simulation must not depend on the machine that runs it.
    !cfg!(madsim)
        && env::var_os(OPT_OUT).is_none_or(|value| value != "true")
        && users::can_become(IDS.start)
        && users::can_create()
        // Otherwise such a user could not reach its files in a private data directory.
        && users::can_mount()
}

/// Returns whether this process runs as an application's own user.
#[must_use]
pub fn is_current() -> bool {
    IDS.contains(&nix::unistd::geteuid().as_raw())
}
