//! Damage to any file of one host, which its node must repair without an operator.

use std::fs;
use std::path::{Path, PathBuf};

use crate::plan::{Fault, HOSTS, Host};
use crate::recovery;
use crate::report::say;
use crate::world::{World, insist};

fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(kind) = path.symlink_metadata() else { return Vec::new() };
    if !kind.is_dir() {
        return Vec::from_iter((kind.is_file() && kind.len() > 0).then(|| path.to_owned()));
    }
    let entries = fs::read_dir(path).expect("the directory is readable").flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    // A program cannot be kept from reading a damaged upload.
    paths.retain(|path| !path.ends_with("uploads"));
    paths.sort();
    paths.iter().flat_map(|path| files(path)).collect()
}

pub async fn drill(world: &World, host: Host, choice: usize) {
    world.must(host, "sync").await;
    let is_primary = world.shop.borrow().running.contains_key(&host);
    if is_primary || choice.is_multiple_of(2) {
        world.inject(host, Fault::PowerOff);
    }
    // Few of the files are an application's.
    let folder = if world.has_shop && choice.is_multiple_of(3) { "/apps" } else { "" };
    strike(&format!("{}{folder}", HOSTS[host]), choice);
    // An archived store is open on no node, so its damage is only reported.
    let mut is_archived = false;
    insist(async || {
        // A start fails while the killed process still has its port.
        world.start(host);
        let output = world.run(host, "scrub").await;
        is_archived = output.stdout.contains("no running copy can supply it");
        let why = format!("damage must be repaired: {}{}", output.stdout, output.stderr);
        (output.is_ok() || is_archived).then_some(()).ok_or(why)
    })
    .await;
    if is_archived {
        return;
    }
    recovery::perform(world).await;
}

pub fn strike(directory: &str, choice: usize) {
    let all = files(Path::new(directory));
    let Some(file) = all.get(choice / 8 % all.len().max(1)) else { return };
    let mut bytes = fs::read(file).expect("the file is readable");
    let at = choice / 1_024 % bytes.len();
    let how = ["flipped", "truncated", "zeroed", "deleted"][choice / 2 % 4];
    say(format_args!("# {} is {how} (byte {at} of {})", file.display(), bytes.len()));
    match how {
        "flipped" => bytes[at] ^= 0x10,
        "truncated" => bytes.truncate(at),
        _ => bytes[at..].fill(0),
    }
    let damaged = if how == "deleted" { fs::remove_file(file) } else { fs::write(file, bytes) };
    damaged.expect("the file is writable");
}
