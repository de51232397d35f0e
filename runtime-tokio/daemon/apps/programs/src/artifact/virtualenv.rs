//! Makes the scripts of a Python virtual environment work in any directory. pip gives each the absolute
//! path of its interpreter, so it would run with the libraries of the directory in which it was built.

use std::fs::{self, Metadata};
use std::io;
use std::path::Path;

/// Maximum size of a script that is examined, in bytes.
const MAX_SCRIPT_BYTES: u64 = 1 << 20;

/// Returns the contents for the artifact, if `path` is such a script.
pub(super) fn relocated(path: &Path, metadata: &Metadata) -> io::Result<Option<String>> {
    let Some(bin) = path.parent().filter(|it| it.ends_with("bin")) else { return Ok(None) };
    if metadata.len() > MAX_SCRIPT_BYTES || !bin.with_file_name("pyvenv.cfg").exists() {
        return Ok(None);
    }
    Ok(String::from_utf8(fs::read(path)?).ok().and_then(|script| relocate(&script)))
}

fn relocate(script: &str) -> Option<String> {
    let rest = match script.strip_prefix("#!/bin/sh\n'''exec' ") {
        // pip's form for a long path, or one with spaces.
        Some(long) => long.split_once("\n' '''\n")?.1,
        None => {
            let (interpreter, rest) = script.strip_prefix("#!/")?.split_once('\n')?;
            let (_, version) = interpreter.rsplit_once("/bin/python")?;
            (!version.contains(' ') && !interpreter.starts_with("usr/bin/")).then_some(rest)?
        }
    };
    // A command for the shell. Python takes a form feed for white space, and so the line for a comment.
    let launcher = r#"exec "$(dirname "$(readlink -f "$0")")/python" "$0" "$@""#;
    Some(format!("#!/bin/sh\n\x0c# 2>/dev/null; {launcher}\n{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_path_of_the_environments_interpreter_is_replaced() {
        let short = relocate("#!/build/venv/bin/python3.11\nmain()\n").unwrap();
        assert!(short.ends_with("\nmain()\n") && !short.contains("/build"), "{short}");
        let long = "#!/bin/sh\n'''exec' \"/a b/bin/python\" \"$0\" \"$@\"\n' '''\nmain()\n";
        assert_eq!(relocate(long), Some(short));
        for other in ["#!/usr/bin/env python\n", "#!/usr/bin/python3\n", "#!/bin/sh\nls\n"] {
            assert_eq!(relocate(other), None);
        }
    }
}
