"""Real etcd servers, to test against and to compare with."""

from collections.abc import Sequence
from pathlib import Path
from typing import Self

from .ports import free_port
from .process import Process


class Etcd(Process):
    """A member that keeps its ports across restarts."""

    def __init__(self, data: Path, binary: str = "etcd") -> None:
        super().__init__(data.with_name(f"{data.name}.log"))
        self.data = data
        self.binary = binary
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.peer_url = f"http://127.0.0.1:{free_port()}"

    def start(self, *flags: object, members: Sequence["Etcd"] = ()) -> Self:
        """Starts it alone, or as one of `members`. It does not wait, because a member serves only with a quorum."""
        cluster = ",".join(f"{member.data.name}={member.peer_url}" for member in members or [self])
        identity = [f"--data-dir={self.data}", f"--name={self.data.name}", f"--initial-cluster={cluster}"]
        urls = [f"--{kind}-client-urls={self.url}" for kind in ("listen", "advertise")]
        urls += [f"--{kind}-peer-urls={self.peer_url}" for kind in ("listen", "initial-advertise")]
        return self.spawn(self.binary, *identity, *urls, *flags)
