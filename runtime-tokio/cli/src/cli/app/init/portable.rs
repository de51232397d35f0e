//! Rewrites the paths of a command that works in one directory, so that it works in a copy on another machine.

use std::path::{Component, Path, PathBuf};

/// The directories whose programs are assumed to be installed on every node.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/bin", "/sbin", "/usr"];

/// Where a command was typed.
pub(super) struct Place {
    /// The working directory.
    pub(super) dir: PathBuf,
    /// The directories of `PATH`.
    pub(super) search_path: Vec<PathBuf>,
}

impl Place {
    /// Returns `path` relative to the directory if it is inside it, and otherwise as an absolute path.
    pub(super) fn shorten(&self, path: &Path) -> PathBuf {
        let mut full = PathBuf::new();
        for part in self.dir.join(path).components() {
            match part {
                Component::ParentDir => drop(full.pop()),
                part => full.push(part),
            }
        }
        // The root contains everything, so nothing is relative to it.
        let inside = full.strip_prefix(&self.dir).ok().filter(|_| self.dir.parent().is_some());
        inside.unwrap_or(&full).to_owned()
    }

    /// Returns the first word of `run`. A program that the shell finds in the directory, as in an active
    /// virtual environment, is taken from there. One that it finds elsewhere needs only its name.
    pub(super) fn program(&self, word: &str) -> PathBuf {
        let find =
            |name: &Path| self.search_path.iter().map(|it| it.join(name)).find(|it| it.is_file());
        let has_path = word.contains('/');
        let found = if has_path { Some(PathBuf::from(word)) } else { find(word.as_ref()) };
        let Some(path) = found.map(|it| self.shorten(&it)) else { return word.into() };
        let name = Path::new(Path::new(word).file_name().unwrap_or_default());
        if path.is_relative() {
            Path::new(".").join(path)
        } else if !has_path || !is_of_system(&path) && find(name).as_ref() == Some(&path) {
            name.to_owned()
        } else {
            path
        }
    }

    /// Makes an argument relative that is a path in the directory, or an option with such a value.
    pub(super) fn argument(&self, word: &str) -> String {
        let start = word.find('=').filter(|_| word.starts_with('-')).map_or(0, |at| at + 1);
        let (option, value) = word.split_at(start);
        let path = self.shorten(value.as_ref());
        match value.starts_with('/') && path.is_relative() {
            true => format!("{option}./{}", path.display()),
            false => word.to_owned(),
        }
    }
}

pub(super) fn is_of_system(program: &Path) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|it| program.starts_with(it))
}

/// Returns the relative path that leads from the directory `from` to `to`. Both are canonical.
pub(super) fn path_between(from: &Path, to: &Path) -> PathBuf {
    let shared = from.components().zip(to.components()).take_while(|(a, b)| a == b).count();
    let up = from.components().skip(shared).map(|_| Component::ParentDir);
    let path: PathBuf = up.chain(to.components().skip(shared)).collect();
    if path.as_os_str().is_empty() { ".".into() } else { path }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_program_keeps_an_absolute_path_only_if_nothing_else_finds_it() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for program in ["site/venv/bin/gunicorn", "tools/node"] {
            fs::create_dir_all(at(program).parent().unwrap()).unwrap();
            fs::write(at(program), "").unwrap();
        }
        let place = Place { dir: at("site"), search_path: vec![at("site/venv/bin"), at("tools")] };
        let program = |word: &Path| place.program(word.to_str().unwrap());
        assert_eq!(place.program("gunicorn"), Path::new("./venv/bin/gunicorn"));
        assert_eq!(program(&at("site/server")), Path::new("./server"));
        assert_eq!(program(&at("tools/node")), Path::new("node"));
        assert_eq!(place.program("../other/server"), at("other/server"));
        assert_eq!(place.program("/usr/bin/python3"), Path::new("/usr/bin/python3"));
        assert_eq!(place.argument(&format!("--root={}", at("site/web").display())), "--root=./web");
        assert_eq!(path_between(&at("site/deploy"), &at("site")), Path::new(".."));
    }
}
