//! The client packages and the mobile bindings, against real nodes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use xshell::{Cmd, cmd};

use crate::context::{Context, root};
use crate::error::{Result, ensure};
use crate::tools;

/// Builds, installs and tests the wheel and the npm tarball. `PYTHON` selects the interpreter.
pub(crate) fn packages(cx: &Context) -> Result {
    tools::need(&["node", "npm", "openssl"])?;
    let sh = &cx.sh;
    let work = &cx.scratch;
    sh.set_var("QUORATE_BINARY", cx.binary()?);
    let python = sh.var("PYTHON").unwrap_or_else(|_| "python3".into());
    let bin = tools::pip(cx, "clients", &python, "flit_core>=4.2,<5 h11>=0.16,<1 mypy pytest>=9")?;
    let modules = tools::typescript(cx)?;
    sh.set_var("TMPDIR", work);

    cmd!(sh, "{bin}/python -m flit_core.wheel --outdir {work} runtime-tokio/clients/python")
        .run()?;
    cmd!(
        sh,
        "{bin}/pip install --quiet --disable-pip-version-check --no-deps --no-index
              --find-links {work} --target {work}/site quorate"
    )
    .run()?;
    sh.set_var("PYTHONPATH", format!("{}/site:{}/tests/harness", work.display(), root().display()));
    cmd!(
        sh,
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1
              -subj /CN=test -addext subjectAltName=IP:127.0.0.1
              -keyout {work}/key.pem -out {work}/certificate.pem"
    )
    .ignore_stderr()
    .run()?;
    sh.set_var("TEST_CERTIFICATE", work.join("certificate.pem"));
    sh.set_var("TEST_KEY", work.join("key.pem"));
    let program = install_javascript(cx, &modules)?;

    let pytest = |form: &str| {
        cmd!(
            sh,
            "{bin}/python -m pytest -q -p no:cacheprovider -W error -o faulthandler_timeout=300
                  -o faulthandler_exit_on_timeout=true --basetemp {work}/pytest-{form} --form {form}
                  tests/e2e/clients"
        )
    };
    let mypy = cmd!(
        sh,
        "{bin}/mypy --strict --python-version 3.11 --cache-dir {bin}/../cache
                         tests/e2e/clients/typed_program.py"
    );
    let tsc = cmd!(
        sh,
        "{modules}/.bin/tsc --noEmit --strict --target es2022 --module nodenext
                        --lib es2022 --typeRoots {modules}/@types --types node typed-program.ts"
    );
    let node = cmd!(sh, "node --test-reporter=spec client.test.js");
    together(
        work,
        [
            ("python-blocking", root(), pytest("blocking")),
            ("python-asyncio", root(), pytest("asyncio")),
            ("python-types", root(), mypy),
            ("javascript", &program, node),
            ("javascript-types", &program, tsc),
        ],
    )
}

/// Returns a directory with the tests and the installed package.
fn install_javascript(cx: &Context, modules: &Path) -> Result<PathBuf> {
    let sh = &cx.sh;
    let work = &cx.scratch;
    let program = sh.create_dir(work.join("program"))?;
    for extension in ["js", "ts"] {
        let files = cx.files("tests/e2e/clients", extension)?;
        files.iter().try_for_each(|file| sh.copy_file(file, &program))?;
    }
    sh.copy_file("runtime-tokio/clients/javascript/test.js", &program)?;
    sh.write_file(program.join("package.json"), r#"{ "type": "module" }"#)?;
    cmd!(sh, "cp -r runtime-tokio/clients/javascript {work}/source").run()?;
    let _in_source = sh.push_dir(work.join("source"));
    let path = format!("{}/.bin:{}", modules.display(), sh.var("PATH")?);
    let packed =
        cmd!(sh, "npm pack --silent --pack-destination {work}").env("PATH", path).read()?;
    let tarball = packed.lines().last().unwrap_or_default();
    let _in_program = sh.push_dir(&program);
    cmd!(sh, "npm install --silent --offline --no-audit {work}/{tarball}").run()?;
    Ok(program)
}

/// Runs named commands at once, each in its directory, and prints their output in order.
fn together(logs: &Path, commands: [(&str, &Path, Cmd<'_>); 5]) -> Result {
    let mut children = Vec::new();
    for (name, directory, command) in commands {
        let path = logs.join(format!("{name}.log"));
        let log = File::create(&path)?;
        let mut command = Command::from(command);
        command.current_dir(directory).env_remove("QUORATE_URL").env_remove("QUORATE_ACCESS_TOKEN");
        children.push((name, path, command.stdout(log.try_clone()?).stderr(log).spawn()?));
    }
    let mut failed = Vec::new();
    for (name, log, mut child) in children {
        let status = child.wait()?;
        println!("{}{name}: {status}", String::from_utf8_lossy(&std::fs::read(log)?));
        failed.extend((!status.success()).then_some(name));
    }
    ensure(failed.is_empty(), format!("failed: {}", failed.join(", ")))
}

/// Generates both bindings, and tests Kotlin's on a JVM. `KOTLIN_HOME` and `JNA_JAR` select tools.
pub(crate) fn mobile(cx: &Context) -> Result {
    let sh = &cx.sh;
    let out = cx.target.join("mobile");
    let debug = cx.target.join("debug");
    tools::programs(cx, &["java"], "default-jre-headless")?;
    let jna = sh.var("JNA_JAR").unwrap_or_else(|_| "/usr/share/java/jna.jar".into());
    if !sh.path_exists(&jna) {
        tools::debian(cx, "libjna-java")?;
    }
    let kotlin = match sh.var("KOTLIN_HOME") {
        Ok(home) => home.into(),
        Err(_) => tools::conda(cx, "kotlin", "--no-deps kotlin=2.3.20 ktlint=1.8.0")?
            .join("libexec/kotlin"),
    };
    sh.set_var("QUORATE", cx.binary()?);
    cmd!(sh, "cargo build -p quorate-mobile --features workspace-features").run()?;
    cmd!(sh, "cargo build -p quorate-mobile-bindgen").run()?;
    cmd!(sh, "{debug}/quorate-mobile-bindgen {debug}/libquorate_mobile.so {out}").run()?;

    cmd!(sh, "grep -q 'class QuorateNode' {out}/swift/Quorate.swift").run()?;
    if tools::has("swiftc") {
        cmd!(sh, "swiftc -typecheck -module-name Quorate
                  -Xcc -fmodule-map-file={out}/swift/QuorateFFI.modulemap {out}/swift/Quorate.swift").run()?;
    } else {
        crate::results::not_run("type-checking the Swift bindings, which needs swiftc");
    }

    let lib = kotlin.join("lib").display().to_string();
    let jars = format!("{jna}:{lib}/kotlin-stdlib.jar:{lib}/kotlinx-coroutines-core-jvm.jar");
    let java = || cmd!(sh, "nice java -XX:TieredStopAtLevel=1");
    // Compiling takes longer than most tests, so it is skipped if no source has changed.
    let sources =
        &[vec![out.join("kotlin/quorate/quorate.kt")], cx.files("tests/e2e/mobile", "kt")?]
            .concat();
    let tests =
        tools::once("mobile-tests", &cmd!(sh, "sha256sum {sources...}").read()?, |folder| {
            let ktlint = kotlin.with_file_name("ktlint/ktlint-cli-all.jar");
            if ktlint.exists() {
                java()
                    .arg("-jar")
                    .arg(ktlint)
                    .args(["--log-level=error", "tests/e2e/mobile/*.kt"])
                    .run()?;
            }
            sh.create_dir(folder)?;
            Ok(cmd!(
                sh,
                "nice {kotlin}/bin/kotlinc -J-Xmx2g -J-XX:TieredStopAtLevel=1 -cp {jars}
                     -d {folder}/tests.jar {sources...}"
            )
            .run()?)
        })?;
    let java = java().arg(format!("-Djna.library.path={}", debug.display()));
    let classes = format!("{jars}:{}/tests.jar", tests.display());
    Ok(java.args(["-cp", &classes, "MainKt"]).args(&cx.input.args).run()?)
}
