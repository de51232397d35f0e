//! What cannot be protected is reported, or refused.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use nix::libc::O_DSYNC;
use quorate_replication::files::capture::Scope;

use super::{Pair, flush};
use crate::root::stamp;
use crate::{Archiver, create_directory};

#[test]
fn the_deletion_of_a_whole_directory_is_reported() {
    let pair = Pair::new();
    pair.run("a", "touch file");
    assert!(pair.run("a", "rm -r ../data").contains("no longer exists"));
}

#[test]
fn files_that_cannot_be_protected_are_reported() {
    for (contents, flags, warning) in [
        (&b"SQLite format 3\0 and the rest of its header"[..], 0, "not declared"),
        (b"x", O_DSYNC, "O_DSYNC"),
    ] {
        let pair = Pair::new();
        pair.sh("a", "touch file");
        let mut archiver = pair.start("a");
        let path = pair.config("a").state.join("data/file");
        let mut file = File::options().write(true).custom_flags(flags).open(path).unwrap();
        file.write_all(contents).unwrap();
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
        assert!(archiver.warning().contains(warning), "{}", archiver.warning());
    }
}

#[test]
fn a_strict_capture_fails_before_it_commits_what_a_failover_would_lose() {
    let header = "printf 'SQLite format 3\\0%040d' 0";
    let wal = "printf '\\67\\177\\6\\202\\0\\0\\0\\0\\0\\0\\4\\0%040d' 0";
    for (script, is_refused) in [
        (format!("{header} > cart.db; : > cart.db-journal"), true),
        (format!("{wal} > cart.db-wal"), true),
        (format!("{header} > cart.db"), false),
        ("ln -s /usr/bin/env tool".to_owned(), false),
    ] {
        let pair = Pair::new();
        pair.sh("a", "touch cart.db cart.db-wal");
        let mut archiver =
            Archiver::start_with(&pair.config("a"), true, &mut |_, _| Ok(())).unwrap();
        pair.sh("a", &format!("{script}; echo 1 > receipt"));
        let captured = archiver.capture(Scope::All, &mut |_, _| Ok(()));
        assert_eq!(captured.is_err_and(|it| it.contains("not declared")), is_refused, "{script}");
        drop(archiver);
        Archiver::start_with(&pair.config("b"), true, &mut |_, _| Ok(())).unwrap();
        assert_eq!(pair.config("b").state.join("data/receipt").exists(), !is_refused, "{script}");
    }
}

#[test]
fn no_node_starts_with_a_part_of_data_whose_import_was_refused() {
    let pair = Pair::new();
    let start = |node| Archiver::start_with(&pair.config(node), true, &mut |_, _| Ok(()));
    pair.sh("a", "echo 1 > photo; ln -s /mnt/videos videos");
    assert!(start("a").unwrap_err().contains("videos is a symbolic link"));
    assert!(start("b").unwrap_err().contains("has not finished"));
    pair.sh("a", "rm videos");
    let photo = pair.config("a").state.join("data/photo");
    if rustix::fs::setxattr(&photo, "user.album", b"7", rustix::fs::XattrFlags::empty()).is_err() {
        return crate::not_run::needs("extended attributes in the temporary directory");
    }
    assert!(start("a").unwrap_err().contains("photo has extended attributes"));
    rustix::fs::removexattr(&photo, "user.album").unwrap();
    start("a").unwrap();
}

#[test]
fn a_database_whose_wal_is_excluded_is_reported() {
    for (pattern, is_reported) in [("*-wal", true), ("u.db*", false)] {
        let pair = Pair::new();
        let mut config = pair.config("a");
        config.excluded.push(pattern.into());
        let mut archiver = Archiver::start(&config, &mut |_, _| Ok(())).unwrap();
        pair.sh("a", "echo 1 > u.db; echo 1 > u.db-wal");
        archiver.note_commit(&config.state.join("data/u.db-wal").canonicalize().unwrap());
        archiver.capture(Scope::All, &mut |_, _| Ok(())).unwrap();
        assert_eq!(archiver.warning().contains("`-wal` file is excluded"), is_reported);
    }
}

#[test]
fn files_that_disappear_while_the_program_is_stopped_are_reported() {
    let pair = Pair::new();
    pair.run("a", "echo 1 > one; echo 2 > two; echo 3 > three; echo 4 > four");
    for (script, expected) in [("mv one 1", ""), ("rm three two", "three (and 1 more) disappeared")]
    {
        pair.start("a").stop(&mut |_, _| Ok(())).unwrap();
        pair.sh("a", script);
        let warning = pair.run("a", "rm -f four");
        assert!(
            warning.contains(expected) && warning.is_empty() == expected.is_empty(),
            "{warning}"
        );
    }
}

#[test]
fn a_directory_beside_the_replicated_ones_is_reported() {
    let pair = Pair::new();
    let mut config = pair.config("a");
    let base = config.state.join("files");
    config.directories = vec![("data".into(), base.join("data"))];
    config.excluded = vec![base.join("db/main.db")];
    create_directory(&base.join("data")).unwrap();
    let archiver = Archiver::start(&config, &mut |_, _| Ok(())).unwrap();
    pair.sh("a", "cd ../files; mkdir db migrations; touch db/main.db data/upload");
    assert_eq!(archiver.warning(), "");
    pair.sh("a", "touch ../files/migrations/1.js");
    assert!(archiver.warning().contains("add `migrations` to `files`"), "{}", archiver.warning());
}

#[test]
fn no_warning_hides_another() {
    let pair = Pair::new();
    let data = pair.config("a").state.join("data").canonicalize().unwrap();
    let mut archiver = pair.start("a");
    archiver.check_names(|path| path.ends_with("box7").then(|| format!("{}!", path.display())));
    pair.sh("a", "seq 1100 | xargs touch; mkdir -p z/box7; ln -s /etc out");
    let set = |name: &str, key, value: &[u8]| {
        rustix::fs::setxattr(data.join(name), key, value, rustix::fs::XattrFlags::empty())
    };
    if (1..=1100).any(|name| set(&name.to_string(), "user.tag", b"red").is_err()) {
        return crate::not_run::needs("extended attributes in the temporary directory");
    }
    let entries: [[u32; 2]; 5] = [[0x6_0001, !0], [2, 4321], [4, !0], [0x10, !0], [0x20, !0]];
    let acl = std::iter::once(2).chain(entries.concat()).flat_map(u32::to_le_bytes);
    set("1", "system.posix_acl_access", &acl.collect::<Vec<_>>()).unwrap();
    let directory = stamp(&data.metadata().unwrap()).file;
    let attempt = crate::Attempt::SynchronousWrite;
    assert_eq!(archiver.admits(attempt, directory, "/in/container/1".as_ref()), Some(true));
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    let expected = [
        "out is a symbolic",
        "1 is written with O_SYNC",
        "1 has extended",
        "1 has an ACL",
        "z/box7!",
    ];
    let warnings = archiver.warnings();
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    assert!(warnings.iter().zip(expected).all(|(it, part)| it.contains(part)), "{warnings:#?}");
    pair.sh("a", "rm -r *");
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    // The program may write each of its files so, under a temporary name.
    assert_eq!(archiver.warnings(), warnings[1..2]);
}

#[test]
fn a_large_file_is_reported_once_several_fsyncs_have_read_it_again() {
    let pair = Pair::new();
    pair.sh("a", "truncate -s 33M ring");
    let mut archiver = pair.start("a");
    let ring = File::options().write(true).open(pair.config("a").state.join("data/ring")).unwrap();
    for fsyncs in 1..=3 {
        ring.write_all_at(&[fsyncs], 0).unwrap();
        flush(&mut archiver, &ring);
        assert_eq!(archiver.warning().contains("ring has over 32 MiB"), fsyncs == 3);
    }
    pair.sh("a", "rm ring");
    archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
    assert_eq!(archiver.warning(), "");
}
