//! Moves this process into namespaces that have their own host name.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid, sethostname};

use super::HostNameError;

/// Where a file system in memory is mounted while the files are written. Every machine has this directory,
/// and nothing in `/etc` links to it.
const SCRATCH: &str = "/dev";
const NONE: Option<&str> = None;

fn denied<E: Into<io::Error>>(step: &'static str) -> impl Fn(E) -> HostNameError {
    move |error| HostNameError::Denied(step, error.into())
}

pub(super) fn enter(name: &str) -> Result<(), HostNameError> {
    create().map_err(denied("cannot create namespaces"))?;
    sethostname(name).map_err(denied("cannot set the name"))?;
    let hosts = fs::read("/etc/hosts").map_err(denied("cannot read /etc/hosts"))?;
    let mut files = vec![("hosts", with_host(&String::from_utf8_lossy(&hosts), name))];
    // A machine need not have the other two.
    if Path::new("/etc/hostname").exists() {
        files.push(("hostname", format!("{name}\n")));
    }
    let sources = fs::read_to_string("/etc/nsswitch.conf").ok();
    files.extend(sources.and_then(|it| with_files_first(&it)).map(|it| ("nsswitch.conf", it)));
    cover(&files).map_err(denied("cannot mount /etc/hosts"))
}

fn create() -> io::Result<()> {
    let kinds = CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWNS;
    let user = geteuid();
    let group = getegid();
    match unshare(kinds) {
        // In a user namespace, root could neither switch users nor open their files.
        Err(Errno::EPERM) if !user.is_root() => {}
        created => return Ok(created?),
    }
    unshare(kinds | CloneFlags::CLONE_NEWUSER)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
    fs::write("/proc/self/gid_map", format!("{group} {group} 1"))
}

/// Mounts each text over the file of that name in `/etc`.
fn cover(files: &[(&str, String)]) -> io::Result<()> {
    // The machine's later mounts still arrive, and these do not leave.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    mount(Some("tmpfs"), SCRATCH, Some("tmpfs"), MsFlags::empty(), NONE)?;
    for (name, text) in files {
        let copy = Path::new(SCRATCH).join(name);
        fs::write(&copy, text)?;
        fs::set_permissions(&copy, Permissions::from_mode(0o444))?;
        mount(Some(&copy), &Path::new("/etc").join(name), NONE, MsFlags::MS_BIND, NONE)?;
    }
    Ok(umount2(SCRATCH, MntFlags::MNT_DETACH)?)
}

/// Returns a hosts file in which `name`, with and without its domain, has only the loopback address.
fn with_host(hosts: &str, name: &str) -> String {
    let mut names = vec![name];
    names.extend(name.split_once('.').map(|(short, _)| short));
    let is_other = |word: &&str| !names.iter().any(|it| it.eq_ignore_ascii_case(word));
    let mut text = String::new();
    for line in hosts.lines() {
        let entry = line.split('#').next().unwrap_or_default();
        let words: Vec<&str> = entry.split_whitespace().filter(is_other).collect();
        if words.len() > 1 {
            text += &(words.join(" ") + "\n");
        }
    }
    // It comes last, so that the address still has the name `localhost`.
    text + "127.0.0.1 " + &names.join(" ") + "\n"
}

/// Returns the name service's configuration with `/etc/hosts` as its first source, unless it is so already.
/// A daemon such as systemd-resolved would read the machine's own file.
fn with_files_first(sources: &str) -> Option<String> {
    let mut lines: Vec<String> = sources.lines().map(|line| format!("{line}\n")).collect();
    let line = lines.iter_mut().find(|line| line.trim_start().starts_with("hosts:"))?;
    let (_, others) = line.split_once(':')?;
    if others.split_whitespace().next() == Some("files") {
        return None;
    }
    *line = format!("hosts: files {}\n", others.trim());
    Some(lines.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_has_only_the_loopback_address() {
        let hosts = "127.0.0.1\tlocalhost # mq\n10.0.0.5 MQ\n\n10.0.0.6 mq.lan backup";
        let expected = "127.0.0.1 localhost\n10.0.0.6 backup\n127.0.0.1 mq.lan mq\n";
        assert_eq!(with_host(hosts, "mq.lan"), expected);
    }

    #[test]
    fn the_hosts_file_is_asked_before_any_daemon() {
        assert_eq!(with_files_first("passwd: sss\nhosts:  files dns\n"), None);
        let changed = with_files_first("hosts: resolve [!UNAVAIL=return] files\nrpc: db");
        assert_eq!(changed.unwrap(), "hosts: files resolve [!UNAVAIL=return] files\nrpc: db\n");
    }
}
