//! These tests need root, since nothing is checked otherwise.

use std::os::unix::fs::{PermissionsExt, chown, lchown, symlink};

use nix::sys::stat::Mode;
use tempfile::TempDir;

use super::*;

const USER: u32 = 54_321;

/// A directory `home` of the user, and a file `private/secret` of root.
struct Machine(TempDir);

impl Machine {
    fn new() -> Option<Machine> {
        if !resolve::is_needed() {
            crate::not_run::needs("root");
            return None;
        }
        let machine = Machine(tempfile::tempdir().unwrap());
        create_dir_all(machine.at("home/own")).unwrap();
        create_private_dir_all(machine.at("private")).unwrap();
        write(machine.at("private/secret"), "secret").unwrap();
        for path in ["home", "home/own"] {
            chown(machine.at(path), Some(USER), None).unwrap();
        }
        Some(machine)
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn link(&self, path: &str, target: impl AsRef<Path>, owner: u32) {
        symlink(target, self.at(path)).unwrap();
        lchown(self.at(path), Some(owner), None).unwrap();
    }
}

#[test]
fn no_operation_leaves_the_users_directory() {
    let Some(machine) = Machine::new() else { return };
    machine.link("home/file", machine.at("private/secret"), USER);
    machine.link("home/relative", "../private/secret", USER);
    machine.link("home/chain", "file", USER);
    machine.link("home/directory", "../private", USER);
    machine.link("home/up", "..", USER);
    // The user could have renamed this one.
    machine.link("home/roots", "../private/secret", 0);
    unchecked::hard_link(machine.at("private/secret"), machine.at("home/hard")).unwrap();
    for name in
        ["file", "relative", "chain", "directory/secret", "up/private/secret", "roots", "hard"]
    {
        let path = machine.at("home").join(name);
        assert!(read(&path).is_err(), "{name}");
        assert!(write(&path, "changed").is_err(), "{name}");
        assert!(set_permissions(&path, Permissions::from_mode(0o666)).is_err(), "{name}");
    }
    let through = machine.at("home/directory/secret");
    assert!(canonicalize(&through).is_err());
    assert!(remove_file(&through).is_err());
    assert!(rename(&through, machine.at("home/stolen")).is_err());
    assert!(hard_link(&through, machine.at("home/stolen")).is_err());
    assert!(create_dir_all(machine.at("home/directory/new/deeper")).is_err());
    assert!(Entry::inside(machine.at("home/directory")).is_err());
    machine.link("home/dangling", "../private/new", USER);
    assert!(create(machine.at("home/dangling")).is_err());

    assert_eq!(read_dir(machine.at("private")).unwrap().count(), 1);
    assert_eq!(read_to_string(machine.at("private/secret")).unwrap(), "secret");
    let mode = metadata(machine.at("private/secret")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn links_of_root_and_links_to_the_users_own_files_work() {
    let Some(machine) = Machine::new() else { return };
    machine.link("volume", "home/own", 0);
    machine.link("home/data", machine.at("volume"), USER);
    machine.link("home/database", "data/main.db", USER);
    write(machine.at("home/database"), "rows").unwrap();
    assert_eq!(read_to_string(machine.at("volume/main.db")).unwrap(), "rows");
    let real = unchecked::canonicalize(machine.at("home/own/main.db")).unwrap();
    assert_eq!(canonicalize(machine.at("home/database")).unwrap(), real);
    assert!(open_no_follow(File::options().read(true), machine.at("home/database")).is_err());
    assert!(metadata("/").unwrap().is_dir());
}

#[test]
fn a_fifo_or_a_loop_does_not_block() {
    let Some(machine) = Machine::new() else { return };
    nix::unistd::mkfifo(&machine.at("home/fifo"), Mode::S_IRWXU).unwrap();
    machine.link("home/loop", "loop", USER);
    assert!(read(machine.at("home/fifo")).is_err());
    assert!(read(machine.at("home/loop")).is_err());
}
