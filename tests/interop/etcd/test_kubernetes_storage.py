"""Kubernetes' own tests of its storage in etcd, from Debian unstable. Only the function that starts etcd is replaced.

`STORAGE_TESTS` selects tests by a regular expression. Delete `target/etcd/kubernetes-storage` to get newer sources.
"""

import fcntl
import os
import shutil
import unittest
from pathlib import Path

from quorate_harness import TARGET, require, run
from quorate_harness.process import attempt
from servers import BINARY

CACHE = TARGET / "etcd/kubernetes-storage"
UNPACKED = CACHE / "debian"
GOPATH = UNPACKED / "usr/share/gocode"
PACKAGE = GOPATH / "src/k8s.io/apiserver/pkg/storage/etcd3"
PROGRAM = CACHE / "etcd3.test"
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
SELECTED = os.environ.get("STORAGE_TESTS")
MIN_PASSED = 70
INSTALL_TIMEOUT_S = 3600
TEST_TIMEOUT_S = 300


def download():
    """Unpacks the sources and their compiler. The package lists are private, so the system's apt is not changed."""
    require("apt-get", "Debian's apt")
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not mirrors:
        print("\nNOT RUN: Kubernetes' storage tests, which need a mirror of Debian in apt's sources and lists")
        raise unittest.SkipTest("apt knows no mirror of Debian")

    apt = UNPACKED / "apt"
    (apt / "lists/partial").mkdir(parents=True)
    (apt / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirrors[0]} unstable main\n")
    (apt / "status").touch()
    settings = [f"Etc::sourcelist={apt}/sources.list", "Etc::sourceparts=-", f"Cache={apt}"]
    settings += [f"State::lists={apt}/lists", f"State::status={apt}/status"]

    def apt_get(*arguments):
        return run("apt-get", *(f"-oDir::{it}" for it in settings), *arguments, cwd=apt, timeout=INSTALL_TIMEOUT_S)

    apt_get("update", "--error-on=any")
    plan = apt_get("install", "--simulate", "--no-install-recommends", "golang-k8s-apiserver-dev", "golang-go")
    apt_get("download", *(line.split()[1] for line in plan.splitlines() if line.startswith("Inst golang-")))
    archives = sorted(apt.glob("*.deb"))
    for archive in archives:
        run("dpkg-deb", "-x", archive, UNPACKED, timeout=INSTALL_TIMEOUT_S)
    shutil.rmtree(apt)
    return "".join(f"{archive.stem}\n" for archive in archives)


def compile_tests(replacement):
    original = PACKAGE / "testserver/test_server.go"
    original.write_text(original.read_text().replace("func RunEtcd(", "func runEmbeddedEtcd("))
    original.with_name("run_etcd.go").write_text(replacement)
    root = (UNPACKED / "usr/lib/go").resolve()
    settings = {"GOROOT": root, "GOPATH": GOPATH, "GOCACHE": CACHE / "objects", "GO111MODULE": "off", "GOENV": "off"}
    settings |= {"GOTOOLCHAIN": "local", "GOFLAGS": "", "CGO_ENABLED": "0"}
    command = ["nice", "-n", "10", root / "bin/go", "test", "-c", "-p", "1", "-vet=off", "-o", PROGRAM]
    run(*command, cwd=PACKAGE, env=os.environ | settings, timeout=INSTALL_TIMEOUT_S)


def build():
    """Does the steps that no earlier run has finished."""
    versions, compiled = CACHE / "versions", CACHE / "compiled"
    replacement = Path(__file__).with_name("run_etcd.go").read_text()
    CACHE.mkdir(parents=True, exist_ok=True)
    with CACHE.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not versions.exists():
            shutil.rmtree(CACHE)
            versions.write_text(download())
        if not compiled.exists() or compiled.read_text() != replacement:
            compile_tests(replacement)
            compiled.write_text(replacement)


class KubernetesStorage(unittest.TestCase):
    def test_kubernetes_own_tests_pass(self):
        build()
        listed = run(PROGRAM, "-test.list", SELECTED or ".").splitlines()
        names = [name for name in listed if name.startswith("Test")]
        environment = os.environ | {"QUORATE": os.path.abspath(shutil.which(BINARY) or BINARY)}
        passed = 0
        for name in names:
            # Each has a process of its own, so that a panic does not hide the other results.
            with self.subTest(name):
                flags = ["-test.v", f"-test.run=^{name}$", f"-test.timeout={TEST_TIMEOUT_S}s"]
                done = attempt(PROGRAM, *flags, cwd=PACKAGE, env=environment, timeout=2 * TEST_TIMEOUT_S)
                output = (done.stdout + done.stderr).decode(errors="replace")
                if done.returncode:
                    self.fail(output)
                if f"--- PASS: {name} " in output:
                    passed += 1
                else:
                    print(f"NOT RUN: Kubernetes' {name}, which skips itself")
        print(f"{passed} of Kubernetes' {len(names)} storage tests passed")
        self.assertGreaterEqual(passed, 1 if SELECTED else MIN_PASSED, "too few tests passed")
