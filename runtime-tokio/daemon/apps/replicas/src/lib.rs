//! Hosts this node's replicas: of [`databases`], file archives and volumes within the cluster, and the standby
//! replicas of other [`zones`]. This package is internal: `quorate-app-host` has the stable paths.
#![expect(missing_debug_implementations, reason = "the package is internal")]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

pub mod databases;
pub mod zones;
