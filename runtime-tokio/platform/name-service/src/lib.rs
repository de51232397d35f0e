//! Keeps a statically linked glibc from loading the machine's name service modules.
//!
//! `/etc/nsswitch.conf` names modules such as `libnss_systemd`. They are built for the machine's own
//! glibc, and crash a process that contains another copy of it.

/// Limits lookups to the sources that are part of glibc: the files in `/etc`, and DNS. Call it before
/// any thread is started. Returns whether it has succeeded.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[must_use]
pub fn use_builtin_sources() -> bool {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }

    let databases = [
        (c"passwd", c"files"),
        (c"group", c"files"),
        (c"initgroups", c"files"),
        (c"services", c"files"),
        (c"hosts", c"files dns"),
    ];
    databases.into_iter().all(|(database, sources)| {
        // SAFETY: both are terminated strings that live as long as the process, as `nss.h` requires.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) == 0 }
    })
}

/// Other C libraries load no modules.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
#[must_use]
pub fn use_builtin_sources() -> bool {
    true
}
