//! Formatting and lints.

use xshell::cmd;

use crate::context::Context;
use crate::error::{Result, ensure};
use crate::tools;

const CONSOLE: &str = "runtime-tokio/daemon/http/src/console/web";

pub(crate) fn format(cx: &Context) -> Result {
    Ok(cmd!(cx.sh, "cargo fmt --all --check").run()?)
}

pub(crate) fn clippy(cx: &Context) -> Result {
    // The excluded packages have heavy dependencies, and are left to the suite `platforms`.
    let scope =
        &["--keep-going", "--workspace", "--exclude=quorate-mobile*", "--exclude=quorate-relays"];
    cmd!(cx.sh, "cargo clippy {scope...} --all-targets -- -D warnings").run()?;
    // `--all-targets` skips the tests with `test = false`, and overrides `--test`.
    Ok(cmd!(cx.sh, "cargo clippy {scope...} --test '*' -- -D warnings").run()?)
}

/// Python, JavaScript, cycles between modules and between folders, the form of planted bugs, and the use of `std::fs`.
pub(crate) fn scripts(cx: &Context) -> Result {
    let sh = &cx.sh;
    let cache = cx.target.join("lint");
    // The Python client and its tests import h11 and pytest, and the console's test playwright.
    let bin = tools::pip(cx, "lint", "python3", "ruff==0.17.9 mypy h11 pytest playwright")?;
    sh.set_var("RUFF_CACHE_DIR", cache.join("ruff"));
    let all = cmd!(sh, "git ls-files '*.py'").read()?;
    cmd!(sh, "{bin}/ruff check --line-length 120").args(all.lines()).quiet().run()?;
    cmd!(sh, "{bin}/ruff format --check --line-length 120").args(all.lines()).quiet().run()?;
    // These tests have no type annotations.
    let typed = cmd!(sh, "git ls-files '*.py' :!tests/e2e/mount :!tests/interop/etcd").read()?;
    cmd!(sh, "{bin}/mypy --strict --cache-dir {cache}/mypy").args(typed.lines()).quiet().run()?;
    cmd!(sh, "python3 tests/lint/circles.py").run()?;
    cmd!(sh, "python3 tests/lint/folders.py").run()?;

    let expression = r"\bbug!\([a-z_0-9]+\)";
    let search = cmd!(sh, "git grep -nE {expression} -- core runtime-tokio :!core/machine");
    let found = search.ignore_status().read()?;
    let advice = "write each planted bug as a statement of its own: bug!(name => wrong);";
    ensure(found.is_empty(), format!("{advice}\n{found}"))?;

    let search = cmd!(sh, "git grep -n debug_assert -- '*.rs' :!core/machine :!tests/xtask");
    let found = search.ignore_status().read()?;
    let advice = "most packages are built without debug assertions: use `invariant!`";
    ensure(found.is_empty(), format!("{advice}\n{found}"))?;

    cmd!(sh, "python3 tests/lint/links.py").run()?;
    cmd!(sh, "python3 tests/lint/limits.py").run()?;
    cmd!(sh, "python3 tests/lint/unsimulated.py").run()?;
    cmd!(sh, "python3 tests/lint/data_directory.py").run()?;
    cmd!(sh, "python3 tests/lint/promises.py").run()?;
    cmd!(sh, "python3 tests/lint/doc_links.py").run()?;

    let biome = tools::npm(cx, "biome", "@biomejs/biome@2.6.13")?.join(".bin/biome");
    {
        let _inside = sh.push_dir(CONSOLE);
        cmd!(sh, "{biome} ci --error-on-warnings").run()?;
    }
    let tsc = tools::typescript(cx)?.join(".bin/tsc");
    Ok(cmd!(sh, "{tsc} --project runtime-tokio/clients/javascript --outDir {cache}/types").run()?)
}

/// Checks the console against the types of the binary's OpenAPI document.
pub(crate) fn console_types(cx: &Context) -> Result {
    tools::need(&["node", "python3"])?;
    let binary = cx.binary()?;
    // The generator needs the JavaScript API of TypeScript 5, which npm installs beside it.
    let modules = tools::npm(cx, "openapi-typescript", "openapi-typescript@7.13.0")?;
    let generator = modules.join(".bin/openapi-typescript");
    cmd!(cx.sh, "python3 tests/e2e/console/console_types.py {binary} {generator}").run()?;
    let tsc = tools::typescript(cx)?.join(".bin/tsc");
    Ok(cmd!(cx.sh, "{tsc} --project {CONSOLE}").run()?)
}
