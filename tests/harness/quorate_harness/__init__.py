"""What the Python test suites and benchmarks share. `cargo xtask` puts it on PYTHONPATH.

The names here run real nodes on loopback. The modules `machines`, `cluster`, `engines`, `boot` and `servers` run them
on simulated machines, which needs root.
"""

from .etcd import Etcd
from .figures import record, report
from .node import DevCluster, Node, form_cluster, form_mesh
from .owner import OwnerConnection, owner_headers
from .paths import BACKUP_KEY, ROOT, TARGET
from .ports import accepts_connections, free_address, free_port
from .process import CommandError, Process, must, require, run
from .proxy import Proxy
from .waiting import TIMEOUT_S, Failure, retry, until

__all__ = [
    "BACKUP_KEY",
    "ROOT",
    "TARGET",
    "TIMEOUT_S",
    "CommandError",
    "DevCluster",
    "Etcd",
    "Failure",
    "Node",
    "OwnerConnection",
    "Process",
    "Proxy",
    "accepts_connections",
    "form_cluster",
    "form_mesh",
    "free_address",
    "free_port",
    "must",
    "owner_headers",
    "record",
    "report",
    "require",
    "retry",
    "run",
    "until",
]
