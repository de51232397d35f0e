//! Runs one program on this machine. This package is internal: `quorate-app-host` has the stable paths.
//!
//! Each program runs under a watchdog ([`guard`]), as a process, a systemd unit, a container or a Compose
//! project, or through custom commands ([`backend`]). It comes from an [`artifact`] or from [`images`], may
//! have a virtual IP ([`address`]), and is watched through its [`output`] and its [`checks`].
#![expect(missing_debug_implementations, reason = "the package is internal")]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as hyper_util;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

#[cfg_attr(not(target_os = "linux"), path = "address/unsupported.rs")]
pub mod address;
pub mod artifact;
pub mod backend;
pub mod checks;
pub mod command;
pub mod digest_locks;
pub mod environment;
pub mod executable;
pub mod guard;
pub mod host_name;
pub mod images;
mod interfaces;
pub mod libraries;
mod migrate;
pub mod output;
pub mod own_user;
pub mod private;
pub mod probe;
pub mod quoted;
pub mod redaction;
pub mod relay;
pub mod sandbox;
pub mod terminal;
