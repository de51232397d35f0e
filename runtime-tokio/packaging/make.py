#!/usr/bin/env python3
"""Builds the release artifacts: a Debian package, an archive, a container image and checksums.

    runtime-tokio/packaging/make.py [--out FOLDER] [--binary FILE]

All of them contain the same statically linked binary, which runs on any Linux of its architecture. The build is
reproducible: files have the commit's timestamp, and nothing records the build's path or time.
Needs cargo, git, and `dpkg-deb` for the package.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
ARCHITECTURES = {"x86_64": ("x86_64-unknown-linux-gnu", "amd64"), "aarch64": ("aarch64-unknown-linux-gnu", "arm64")}


def run(*command: str | Path, **environment: str) -> str:
    """Runs a command and returns its stdout. Its stderr is passed through."""
    done = subprocess.run(
        command, check=True, cwd=ROOT, stdout=subprocess.PIPE, text=True, env=os.environ | environment
    )
    return done.stdout


def build(target: str) -> Path:
    """Builds a statically linked binary that contains no build paths."""
    flags = [
        "-Ctarget-feature=+crt-static",
        "-Cstrip=symbols",
        f"--remap-path-prefix={ROOT}=quorate",
        f"--remap-path-prefix={Path(os.environ.get('CARGO_HOME', Path.home() / '.cargo'))}=cargo",
    ]
    variable = f"CARGO_TARGET_{target.upper().replace('-', '_')}_RUSTFLAGS"
    run("cargo", "build", "--release", "--locked", "-p", "quorate", "--target", target, **{variable: " ".join(flags)})
    folder = json.loads(run("cargo", "metadata", "--format-version=1", "--no-deps"))["target_directory"]
    return Path(folder) / target / "release/quorate"


def archive(members: dict[str, tuple[bytes, int]], time: int) -> bytes:
    """Returns a tar archive of these files in sorted order, preceded by their directories."""
    folders = sorted({str(parent) for name in members for parent in Path(name).parents} - {"."})
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for name in [*folders, *sorted(members)]:
            info = tarfile.TarInfo(name)
            info.mtime = time
            if name in members:
                content, info.mode = members[name]
                info.size = len(content)
                tar.addfile(info, io.BytesIO(content))
            else:
                info.type, info.mode = tarfile.DIRTYPE, 0o755
                tar.addfile(info)
    return out.getvalue()


def packed(content: bytes, level: int = 9) -> bytes:
    """Compresses with gzip, omitting the timestamp."""
    return gzip.compress(content, level, mtime=0)


def manual(binary: Path, version: str, date: str) -> bytes:
    """Generates the manual page from the `--help` text of every command."""

    def escaped(text: str) -> str:
        text = text.replace("\\", "\\e").replace("-", "\\-")
        return re.sub(r"^([.'])", r"\\&\1", text, flags=re.MULTILINE)

    def said(*command: str) -> str:
        return run(binary, *command, "--help", NO_COLOR="1", COLUMNS="90").rstrip()

    def commands(text: str) -> list[str]:
        listed = re.search(r"^Commands:\n((?: .*\n?)+)", text, re.MULTILINE)
        names = re.findall(r"^  (\S+)", listed.group(1), re.MULTILINE) if listed else []
        # `sim` forwards its arguments to the simulator, which is a separate binary.
        return [name for name in names if name not in {"help", "sim"}]

    whole = said()
    about, _, rest = whole.partition("\n\n")
    page = f'.TH QUORATE 1 "{date}" "quorate {version}" "User Commands"\n.SH NAME\nquorate \\- {escaped(about.rstrip("."))}\n'
    page += f".SH SYNOPSIS\n.B quorate\n[OPTIONS] COMMAND\n.SH DESCRIPTION\n.nf\n{escaped(rest)}\n.fi\n"
    below: list[tuple[str, ...]] = [(name,) for name in commands(whole)]
    while below:
        path = below.pop(0)
        text = said(*path)
        page += f".SH {escaped(' '.join(path)).upper()}\n.nf\n{escaped(text)}\n.fi\n"
        below = [(*path, name) for name in commands(text)] + below
    return page.encode()


def components(version: str) -> bytes:
    """Returns the software bill of materials, in CycloneDX format."""
    listed = run("cargo", "tree", "-p", "quorate", "-e", "normal", "--prefix", "none", "--format", "{p}|{l}")
    found = sorted({re.sub(r" \((\*|proc-macro|/[^)]*)\)", "", line) for line in listed.splitlines() if line})
    parts: list[dict[str, Any]] = []
    for line in found:
        package, _, licence = line.partition("|")
        name, number = package.split(" ")[:2]
        number = number.removeprefix("v")
        part: dict[str, Any] = {"type": "library", "name": name, "version": number}
        if not name.startswith("quorate"):
            part["purl"] = f"pkg:cargo/{name}@{number}"
        if licence := licence.removesuffix(" (*)").strip():
            part["licenses"] = [{"expression": licence.replace("/", " OR ")}]
        parts.append(part)
    itself = {"type": "application", "name": "quorate", "version": version}
    document = {"bomFormat": "CycloneDX", "specVersion": "1.6", "metadata": {"component": itself}, "components": parts}
    return (json.dumps(document, indent=1) + "\n").encode()


def debian(
    files: dict[str, tuple[bytes, int]],
    version: str,
    architecture: str,
    maintainer: str,
    time: int,
    out: Path,
    level: int,
) -> Path:
    """Builds the Debian package."""
    size = sum(len(content) for content, _ in files.values()) // 1024
    control = f"""Package: quorate
Version: {version}
Architecture: {architecture}
Maintainer: {maintainer}
Installed-Size: {size}
Depends: adduser, init-system-helpers (>= 1.51)
Section: net
Priority: optional
Description: replicated key-value stores, consensus and application failover
 A Quorate node provides signed multi-writer stores that work offline and
 merge on reconnection; leader election, locks and a linearizable registry;
 rollouts signed by a quorum of maintainers; and mirrors that host
 encrypted stores without being able to read them.
"""
    path = out / f"quorate_{version}_{architecture}.deb"
    with tempfile.TemporaryDirectory() as scratch:
        tree = Path(scratch)
        tree.chmod(0o755)
        for name, (content, mode) in files.items():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tree / name).write_bytes(content)
            (tree / name).chmod(mode)
        (tree / "DEBIAN").mkdir()
        (tree / "DEBIAN/control").write_text(control)
        (tree / "DEBIAN/conffiles").write_text("/etc/quorate/quorate.toml\n")
        sums = (f"{hashlib.md5(content).hexdigest()}  {name}\n" for name, (content, _) in sorted(files.items()))
        (tree / "DEBIAN/md5sums").write_text("".join(sums))
        for script in ("postinst", "prerm", "postrm"):
            shutil.copy(HERE / "debian" / script, tree / "DEBIAN" / script)
            (tree / "DEBIAN" / script).chmod(0o755)
        for folder, _, _ in os.walk(tree):
            Path(folder).chmod(0o755)
        run("dpkg-deb", "--root-owner-group", "-Zxz", f"-z{level}", "--build", tree, path, SOURCE_DATE_EPOCH=str(time))
    return path


def image(binary: bytes, version: str, architecture: str, time: int, date: str, out: Path, level: int) -> Path:
    """Builds a container image as an OCI archive, for `podman load` or `skopeo copy oci-archive:`."""
    blobs: dict[str, bytes] = {}

    def blob(content: bytes, kind: str) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        blobs[f"blobs/sha256/{digest}"] = content
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    def document(content: dict[str, Any], kind: str) -> dict[str, Any]:
        return blob(json.dumps(content, sort_keys=True).encode(), kind)

    users = b"root:x:0:0::/:/quorate\nquorate:x:65532:65532::/data:/quorate\n"
    layer = archive({"quorate": (binary, 0o755), "etc/passwd": (users, 0o644), "data/.keep": (b"", 0o644)}, time)
    # The layer includes /data, so that the node can write there even if no volume is mounted.
    config = {
        "created": date,
        "architecture": architecture,
        "os": "linux",
        "config": {
            "User": "0:0",
            "Env": ["QUORATE_DATA=/data", "QUORATE_HTTP=0.0.0.0:4480"],
            "Entrypoint": ["/quorate"],
            "Cmd": ["up"],
            "ExposedPorts": {"4470/tcp": {}, "4480/tcp": {}},
            "Volumes": {"/data": {}},
            "StopSignal": "SIGTERM",
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": document(config, "config.v1+json"),
        "layers": [blob(packed(layer, level), "layer.v1.tar+gzip")],
    }
    entry = document(manifest, "manifest.v1+json")
    entry["annotations"] = {"org.opencontainers.image.ref.name": version}
    index = {"schemaVersion": 2, "manifests": [entry]}
    files = {name: (content, 0o644) for name, content in blobs.items()}
    files["index.json"] = (json.dumps(index, sort_keys=True).encode(), 0o644)
    files["oci-layout"] = (b'{"imageLayoutVersion":"1.0.0"}', 0o644)
    path = out / f"quorate-{version}-{architecture}.oci.tar"
    path.write_bytes(archive(files, time))
    return path


def main() -> None:
    """Builds all artifacts."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--out", type=Path, default=ROOT / "target/package", help="output directory (default: %(default)s)"
    )
    parser.add_argument("--binary", type=Path, help="package this binary instead of building one")
    parser.add_argument("--quick", action="store_true", help="use fast compression, for tests")
    author = run("git", "log", "-1", "--format=%an <%ae>").strip()
    parser.add_argument("--maintainer", default=author, help="the package's maintainer (default: %(default)s)")
    options = parser.parse_args()
    target, architecture = ARCHITECTURES[platform.machine()]
    binary = options.binary.resolve() if options.binary else build(target)
    out: Path = options.out.resolve()
    out.mkdir(parents=True, exist_ok=True)

    version = run(binary, "--version").split()[1]
    time = int(run("git", "log", "-1", "--format=%ct"))
    date = run("git", "log", "-1", "--format=%cd", "--date=format-local:%Y-%m-%dT%H:%M:%SZ", TZ="UTC").strip()
    program = binary.read_bytes()
    page = packed(manual(binary, version, date[:10]))
    settings = (HERE.parent / "cli/src/cli/settings/quorate.toml").read_bytes()
    licence = (
        b"Copyright (C) 2026 the authors of Quorate\n\nMIT or Apache-2.0, as you prefer; on Debian the latter is in "
        b"/usr/share/common-licenses/Apache-2.0.\n\n" + (ROOT / "LICENSE-MIT").read_bytes()
    )
    history = packed(
        f"quorate ({version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- {options.maintainer}  ".encode()
        + run("git", "log", "-1", "--format=%cD").encode()
    )
    shells = {
        "bash": "usr/share/bash-completion/completions/quorate",
        "zsh": "usr/share/zsh/vendor-completions/_quorate",
        "fish": "usr/share/fish/vendor_completions.d/quorate.fish",
    }
    files = {
        "usr/bin/quorate": (program, 0o755),
        "usr/lib/systemd/system/quorate.service": ((HERE / "quorate.service").read_bytes(), 0o644),
        "etc/quorate/quorate.toml": (settings, 0o644),
        "usr/share/man/man1/quorate.1.gz": (page, 0o644),
        "usr/share/doc/quorate/copyright": (licence, 0o644),
        "usr/share/doc/quorate/changelog.gz": (history, 0o644),
    }
    for shell, place in shells.items():
        files[place] = (run(binary, "completions", shell).encode(), 0o644)

    level = 1 if options.quick else 9
    made = [image(program, version, architecture, time, date, out, level)]
    if shutil.which("dpkg-deb"):
        made.append(debian(files, version, architecture, options.maintainer, time, out, min(level, 6)))
    else:
        print("no Debian package: dpkg-deb is missing")
    names = {place: f"quorate.{shell}" for shell, place in shells.items()}
    inside = {
        f"quorate-{version}/{names.get(name, Path(name).name)}": found
        for name, found in files.items()
        if "changelog" not in name
    }
    made.append(out / f"quorate-{version}-{architecture}.tar.gz")
    made[-1].write_bytes(packed(archive(inside, time), level))
    made.append(out / f"quorate-{version}.cdx.json")
    made[-1].write_bytes(components(version))
    sums = "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in sorted(made))
    (out / "SHA256SUMS").write_text(sums)
    print(sums, end="")


if __name__ == "__main__":
    main()
