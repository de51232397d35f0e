"""What the tests on machines with a container engine share. They need root."""

import argparse
import os
import shutil
import sys
from pathlib import Path

from quorate_harness import ROOT, require

sys.path.append(str(ROOT / "tests/e2e/stacks"))

from stack_site import HOST, Lan, StackSite, ip_of, lan, prepare, request, write_busybox_image

__all__ = ["HOST", "IMAGE", "Lan", "StackSite", "ip_of", "lan", "load_image", "read_options", "request"]

IMAGE = "localhost/busybox:1"


def read_options(description: str | None) -> tuple[Path, str]:
    """Returns the binary and the engine. Ends the script with the reason if it cannot run here."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--engine", choices=["docker", "podman"], default="docker")
    options = parser.parse_args()

    prepare()
    require(*{"docker": ("dockerd", "docker.io"), "podman": ("podman", "podman")}[options.engine])
    require("busybox", "busybox-static")
    if not shutil.which("docker-compose"):
        require("docker", "docker-compose")
    # The harness sets it for other tests. These are about the defaults.
    os.environ.pop("QUORATE_NO_APP_USERS", None)
    return options.binary.resolve(), options.engine


def load_image(site: StackSite, files: dict[str, bytes | None]) -> None:
    site.load_image(1, write_busybox_image(site.lan.home / "image.tar", [IMAGE], {}, files))
