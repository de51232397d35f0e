//! What is noted of a copy beside its log:
//!
//! ```text
//! applied              up to which record the file has all, if it is a copy; a program wrote last where it is lacking
//! fetched-SUM.ltx      pages that another copy has sent, until they are applied
//! unsynced             the program that has the file does not sync each commit
//! promised             the token below which others are refused, of a copy that has begun anew
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::replication::Position;

const APPLIED: &str = "applied";
const UNSYNCED: &str = "unsynced";
/// With this file a copy begins anew: it has the token below which others are refused.
const ANEW: &str = "anew";

/// What there is to say where commits are made without a sync, or by who is not held back.
pub(super) const ESCAPES: &str = "the last commits were copied, but whoever made them did not wait for that, and may lose them if this \
     machine dies. That is so after a change by hand, and for programs that set `PRAGMA synchronous` to NORMAL or OFF, or \
     were built so: let them set it to FULL. Where the system cannot hold a sync back (`quorate app logs` says so), it is so for all";

/// What the file `applied` says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) applied: u64,
    pub(crate) page_size: u32,
    pub(crate) checksum: u64,
}

impl Mark {
    /// Says so, durably.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        let Mark { applied, page_size, checksum } = self;
        put(folder, APPLIED, &format!("{applied} {page_size} {checksum}"))
    }

    /// From now on the file is a program's.
    pub(crate) fn remove(folder: &Path) -> io::Result<()> {
        if is_unsynced(folder) {
            fs::remove_file(folder.join(UNSYNCED))?;
        }
        fs::remove_file(folder.join(APPLIED))?;
        File::open(folder)?.sync_all()
    }
}

/// Notes that the program which has the file does not sync each commit.
pub(crate) fn note_unsynced(folder: &Path) -> io::Result<()> {
    if is_unsynced(folder) {
        return Ok(());
    }
    put(folder, UNSYNCED, "")
}

/// Whether that was noted.
pub(crate) fn is_unsynced(folder: &Path) -> bool {
    folder.join(UNSYNCED).exists()
}

fn put(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let beside = folder.join(format!("{name}.tmp"));
    let mut file = File::create(&beside)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    fs::rename(beside, folder.join(name))?;
    File::open(folder)?.sync_all()
}

/// Where it is said up to which record a copy has all.
pub(crate) fn read_mark(folder: &Path) -> io::Result<Option<Mark>> {
    let text = match fs::read_to_string(folder.join(APPLIED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    let (Some(applied), Some(page_size), Some(checksum)) = (next(), next(), next()) else {
        return Err(io::Error::other("the file `applied` is damaged"));
    };
    Ok(Some(Mark { applied, page_size: page_size as u32, checksum }))
}

/// Has the copy begin anew when it is opened next, and refuse all tokens below this one.
pub(crate) fn begin_anew(folder: &Path, promised: u64) -> io::Result<()> {
    put(folder, ANEW, &promised.to_string())
}

/// Removes what is left of a copy that begins anew. The token below which it refuses others all the same, if it ever began anew.
pub(crate) fn clear(folder: &Path) -> io::Result<Option<u64>> {
    let (anew, promised) = (folder.join(ANEW), folder.join("promised"));
    if anew.exists() {
        for file in fs::read_dir(folder)? {
            let path = file?.path();
            if path != anew && path != promised {
                fs::remove_file(path)?;
            }
        }
        fs::rename(anew, &promised)?;
        File::open(folder)?.sync_all()?;
    }
    match fs::read_to_string(promised) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text?.trim().parse().map(Some).map_err(io::Error::other),
    }
}

/// The file that pages are brought in which lead there.
pub(crate) fn fetched(folder: &Path, to: Position) -> PathBuf {
    folder.join(format!("fetched-{:016x}.ltx", to.checksum))
}
