//! Runs commands on the node of another machine, through the system's `ssh`.
//!
//! A command gets a temporary directory in place of a data directory. The control socket in it leads to a
//! `helper` on the server, which passes each connection on to the node. So a command that only talks to its
//! node needs no code of its own for this.
//!
//! | module | job |
//! |---|---|
//! | [`contexts`] | which servers a command is for |
//! | [`ssh`] | runs a script on a server, as root |
//! | [`link`], [`helper`] | the two ends of a control connection |
//! | [`images`], [`artifacts`], `delta` | bring a new version to the server |
//! | [`console`] | forwards the console to the local browser |

pub(super) mod artifacts;
pub(super) mod console;
pub(super) mod contexts;
mod delta;
pub(super) mod helper;
pub(super) mod images;
pub(super) mod link;
pub(super) mod node_id;
pub(super) mod ssh;
