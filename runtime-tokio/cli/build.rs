//! Finds the commit for `quorate --version`.

use std::env;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn commit() -> Option<String> {
    // An unpacked archive may lie inside another project's repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    println!("cargo::rerun-if-changed={log}");
    git(&["rev-parse", "--short=10", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    let build = match env::var("QUORATE_COMMIT") {
        Ok(commit) => commit,
        // Otherwise each commit would compile the package again.
        Err(_) if env::var("PROFILE").is_ok_and(|it| it == "debug") => "development build".into(),
        Err(_) => commit().unwrap_or_else(|| "unknown commit".into()),
    };
    println!("cargo::rustc-env=QUORATE_BUILD={build}");
}
