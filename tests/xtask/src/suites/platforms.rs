//! Type checks for the platforms on which no test runs. See `docs/platforms.md`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use xshell::{Cmd, cmd};

use crate::context::{Context, root};
use crate::error::{Error, Result, ensure};
use crate::tools;

const MACOS: &str = "aarch64-apple-darwin";
const ARM64: &str = "aarch64-unknown-linux-gnu";
const WINDOWS: &str = "x86_64-pc-windows-msvc";
const WASM: &str = "wasm32-unknown-unknown";
const PLATFORMS: [(&str, &str); 5] =
    [("macos", MACOS), ("arm64", ARM64), ("windows", WINDOWS), ("wasm", WASM), ("wsl", WINDOWS)];
/// The packages in `runtime-tokio` that compile for every platform.
const PORTABLE: [&str; 2] = ["quorate-capsule", "quorate-name-service"];
/// The dev profile optimises these packages, which would include their build scripts.
const OPTIMISED: &str =
    "blake3 crc32fast curve25519-dalek num-traits serde serde_core serde_json zmij";
/// The newest Rust of conda-forge. It is older than the workspace's, so it needs `BACKPORT`.
const CONDA_RUST: &str = "1.96";
/// Enables the library features that have become stable since, and excuses the older clippy for
/// what it does not find.
const BACKPORT: &str = "-Zcrate-attr=feature(result_option_map_or_default) \
                        -A unused_features -A unfulfilled_lint_expectations";

/// Fails if any dependency of `core` links `std`. The planted bugs need it, so they are left out.
pub(crate) fn no_std(cx: &Context) -> Result {
    let target = cx.target.join("no-std");
    cx.sh.change_dir("tests/no-std");
    Ok(cmd!(cx.sh, "cargo run --target-dir {target}").env("RUSTFLAGS", "").run()?)
}

pub(crate) fn check(cx: &Context) -> Result {
    let names = cx.args_or(&PLATFORMS.map(|(name, _)| name));
    let mut targets = Vec::new();
    for name in &names {
        let known = PLATFORMS.iter().find(|(known, _)| known == name);
        let unknown =
            || Error::Usage(format!("`{name}` is not macos, arm64, windows, wasm or wsl"));
        targets.push(known.ok_or_else(unknown)?.1);
    }
    let toolchain = Toolchain::with(cx, &targets)?;
    // Nothing is linked, so the C code of dependencies need not be compiled.
    cx.sh.set_var("TARGET_CC", "true");
    cx.sh.set_var("TARGET_CXX", "true");
    cx.sh.set_var("TARGET_AR", "true");
    let backport = toolchain.conda.as_ref().map_or_default(|_| BACKPORT);
    cx.sh.set_var("RUSTFLAGS", format!("--cfg planted -D warnings {backport}"));
    cx.sh.set_var("RUSTDOCFLAGS", format!("-D warnings {backport}"));
    cx.sh.set_var("CARGO_TARGET_DIR", cx.target.join("platforms"));
    for (name, target) in names.into_iter().zip(targets) {
        match name {
            "macos" | "arm64" => toolchain.workspace(target)?,
            "wsl" => toolchain.refuses_windows()?,
            _ => {
                let libraries = ["quorate-core", "quorate-sim"].into_iter().chain(PORTABLE);
                // Otherwise blake3's build script needs Microsoft's assembler.
                toolchain
                    .cargo("check", target)
                    .args(libraries.map(|name| format!("-p{name}")))
                    .env("CARGO_FEATURE_PURE", "1")
                    .run()?;
            }
        }
    }
    Ok(())
}

struct Toolchain<'a> {
    cx: &'a Context,
    /// The programs from conda-forge, if the default toolchain lacks a target.
    conda: Option<PathBuf>,
}

impl<'a> Toolchain<'a> {
    fn with(cx: &'a Context, targets: &[&str]) -> Result<Toolchain<'a>> {
        let sysroot = cmd!(cx.sh, "rustc --print sysroot").read()?;
        if targets.iter().all(|name| cx.sh.path_exists(format!("{sysroot}/lib/rustlib/{name}/lib")))
        {
            return Ok(Toolchain { cx, conda: None });
        }
        let packages = format!("rust rust-src rust-std-{MACOS} rust-std-{WINDOWS} rust-std-{WASM}");
        let packages: Vec<_> =
            packages.split(' ').map(|name| format!("{name}={CONDA_RUST}")).collect();
        // Not through `PATH`: the prefix also has a C compiler, which must not replace the system's.
        let bin = tools::conda(cx, "rust", &packages.join(" "))?.join("bin");
        cx.sh.set_var("RUSTC", bin.join("rustc"));
        cx.sh.set_var("RUSTDOC", bin.join("rustdoc"));
        // conda-forge has no recent standard library for arm64 Linux, so it is checked from source.
        // All checks get this variable, or they could not share the procedural macros.
        cx.sh.set_var("RUSTC_BOOTSTRAP", "1");
        Ok(Toolchain { cx, conda: Some(bin) })
    }

    fn program(&self, name: &str) -> PathBuf {
        self.conda.clone().unwrap_or_default().join(name)
    }

    fn cargo(&self, command: &str, target: &str) -> Cmd<'a> {
        let cargo = self.program("cargo");
        let level = |name| format!("--config=profile.dev.package.{name}.opt-level=0");
        let levels = OPTIMISED.split(' ').map(level);
        cmd!(self.cx.sh, "{cargo} {command} --keep-going --target {target} {levels...}")
            .args(self.conda.as_ref().map(|_| "--ignore-rust-version"))
    }

    /// Checks the workspace with its tests. For arm64, that includes clippy and rustdoc.
    fn workspace(&self, target: &str) -> Result {
        let cargo = |command| {
            let cargo = self.cargo(command, target).arg("--workspace");
            if target != ARM64 {
                // Its third-party programs run only on Linux.
                return cargo.args(["--exclude", "quorate-relays"]);
            }
            let cargo = cargo.env("RUSTC_WORKSPACE_WRAPPER", self.program("clippy-driver"));
            cargo.args(self.conda.as_ref().map(|_| "-Zbuild-std=std,test"))
        };
        cargo("check").arg("--all-targets").run()?;
        // `--all-targets` skips the tests with `test = false`, and overrides `--test`.
        cargo("check").args(["--test", "*"]).run()?;
        if target == ARM64 {
            cargo("doc").arg("--no-deps").run()?;
        }
        Ok(())
    }

    /// On Windows, the binary's build must stop with one message. It is enough that
    /// `quorate-platform` fails, and that no other host package can be compiled before it.
    fn refuses_windows(&self) -> Result {
        let check =
            self.cargo("check", WINDOWS).args(["--quiet", "--color=never", "-pquorate-platform"]);
        let output = check.ignore_status().read_stderr()?;
        let errors = output.lines().filter(|line| line.starts_with("error"));
        let errors: Vec<_> = errors.filter(|line| !line.contains("could not compile")).collect();
        let names_wsl = matches!(errors[..], [only] if only.contains("WSL"));
        ensure(names_wsl, format!("expected one error that names WSL: {output}"))?;

        let cargo = self.program("cargo");
        let folder = format!("({}/runtime-tokio", root().display());
        let hosts = |options: &[&str]| -> Result<BTreeSet<String>> {
            let tree = cmd!(
                self.cx.sh,
                "{cargo} tree -p quorate --target {WINDOWS} -e normal --prefix none"
            );
            let tree = tree.args(options).read()?;
            let hosts = tree.lines().filter(|line| line.contains(&folder));
            Ok(hosts.filter_map(|line| Some(line.split_once(' ')?.0.into())).collect())
        };
        let mut all = hosts(&[])?;
        // The allocator only configures a C library, which supports Windows. The mount is empty there.
        let compiles = [&PORTABLE[..], &["quorate-allocator", "quorate-mount"]].concat();
        all.retain(|name| !compiles.contains(&name.as_str()));
        let wrong = &all ^ &hosts(&["--invert", "quorate-platform"])?;
        ensure(
            wrong.is_empty(),
            format!(
                "only host packages, and all of them, must depend on quorate-platform: {wrong:?}"
            ),
        )
    }
}
