//! Continuously backs up a live SQLite database to a folder, and restores it:
//!
//! ```text
//! cargo run -p quorate-database --example database -- keep FILE FOLDER
//! cargo run -p quorate-database --example database -- restore FOLDER NEW-FILE [CHANGE]
//! ```

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quorate_database::{Capture, Error, Folder, Retention, To};

const USAGE: &str = "usage: keep FILE FOLDER | restore FOLDER NEW-FILE [CHANGE]";
/// Interval between saves, and so the maximum time for which a commit is not backed up.
const LAG: Duration = Duration::from_millis(10);

fn main() -> Result<(), String> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args[..] {
        ["keep", file, folder] => keep(Path::new(file), Path::new(folder)),
        ["restore", folder, file] => restore(Path::new(folder), Path::new(file), To::Newest),
        ["restore", folder, file, change] => {
            let change =
                change.parse().map_err(|_| format!("`{change}` is not a change number"))?;
            restore(Path::new(folder), Path::new(file), To::Txid(change))
        }
        _ => return Err(USAGE.to_owned()),
    };
    done.map_err(|error| error.to_string())
}

/// Saves changes until the process is killed, which is safe at any moment.
fn keep(file: &Path, folder: &Path) -> Result<(), Error> {
    let folder = Folder::open(folder)?;
    let mut capture = Capture::open(file, &folder)?;
    println!(
        "saved change {}; saving later changes as they are committed",
        capture.position().txid
    );
    let mut tidied = Instant::now();
    loop {
        capture.save(&folder)?;
        if tidied.elapsed() > Duration::from_secs(60) {
            folder.tidy(&Retention::default())?;
            tidied = Instant::now();
        }
        thread::park_timeout(LAG);
    }
}

fn restore(folder: &Path, file: &Path, to: To) -> Result<(), Error> {
    let position = Folder::open(folder)?.restore(to, file)?;
    println!("restored {} to its state after change {}", file.display(), position.txid);
    Ok(())
}
