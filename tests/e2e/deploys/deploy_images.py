"""Assembles container images from this machine's files, so that no registry is needed."""

import hashlib
import io
import json
import re
import tarfile
from collections.abc import Sequence
from pathlib import Path

from quorate_harness import run

IMAGE = "localhost/shop:current"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
UNNEEDED = re.compile(r"/python3[.\d]*/(test|config-[^/]*|ensurepip|idlelib|tkinter|sitecustomize\.py)$")


def _shared_libraries(paths: Sequence[Path]) -> set[str]:
    programs = [it for it in paths if it.is_file()]
    modules = [it for path in paths for pattern in ("*.so", "*.node") for it in path.rglob(pattern)]
    # ldd fails for a module that is built for another C library.
    listing = run("sh", "-c", 'ldd "$@" || true', "ldd", *programs, *modules)
    return set(re.findall(r"(/\S+) \(0x", listing))


def write_base_layer(layer: Path, runtime: Sequence[Path], libraries: Path) -> None:
    """Packs the files and directories of `runtime` under their own paths, and `libraries` below /app."""
    runtime = [Path("/bin/sh"), *runtime]
    with tarfile.open(layer, "w", dereference=True) as archive:
        for path in sorted({*map(str, runtime), *_shared_libraries([*runtime, libraries])}):
            archive.add(path, filter=lambda it: None if UNNEEDED.search(it.name) else it)
        temporary = tarfile.TarInfo("tmp")
        temporary.type = tarfile.DIRTYPE
        temporary.mode = 0o1777
        archive.addfile(temporary)
        archive.dereference = False
        archive.add(libraries, f"app/{libraries.name}")


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def write_image(image: Path, base_layer: Path, source: Path) -> None:
    """Writes an image in the format of `docker save`. Its second layer has `source` as /app."""
    top_layer = image.with_name("top-layer.tar")
    with tarfile.open(top_layer, "w") as archive:
        archive.add(source, "app")
    layers = {_digest(it): it for it in (base_layer, top_layer)}
    settings = {
        "architecture": ARCHITECTURES[run("uname", "-m").strip()],
        "os": "linux",
        "config": {"Cmd": ["/app/serve"], "WorkingDir": "/app", "Env": ["PATH=/usr/bin:/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in layers]},
    }
    config = json.dumps(settings).encode()
    config_name = f"{hashlib.sha256(config).hexdigest()}.json"
    manifest = [{"Config": config_name, "RepoTags": [IMAGE], "Layers": [f"{digest}.tar" for digest in layers]}]
    with tarfile.open(image, "w") as archive:
        for digest, layer in layers.items():
            archive.add(layer, f"{digest}.tar")
        for name, contents in [(config_name, config), ("manifest.json", json.dumps(manifest).encode())]:
            header = tarfile.TarInfo(name)
            header.size = len(contents)
            archive.addfile(header, io.BytesIO(contents))
