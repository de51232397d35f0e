"""The benchmarks that `all.py` runs, with their options and the programs that they need."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Program:
    name: str
    version_flag: str
    source: str


@dataclass(frozen=True)
class Benchmark:
    script: str
    """Relative to this directory. Its first argument is the binary."""
    options: str
    quick_options: str
    """The smallest sizes, which only show that it works."""
    programs: tuple[Program, ...] = ()
    helper: str = ""
    """A program that is built separately, next to the binary. Without it the benchmark is skipped."""


ETCD = Program("etcd", "--version", "etcd 3.5, for example with `cargo xtask tools etcd`")
H2LOAD = Program("h2load", "--version", "Debian's nghttp2-client")
NGINX = Program("nginx", "-v", "Debian's nginx-light")
CADDY = Program("caddy", "version", "conda-forge's or Debian's caddy")
HAPROXY = Program("haproxy", "-v", "Debian's haproxy")

BENCHMARKS = {
    "etcd": Benchmark(
        "etcd_grpc.py",
        "--etcd etcd --nodes 3 --clients 1 16 256 --seconds 2 --rounds 5 --kills 5",
        "--etcd etcd --nodes 3 --clients 1 16 256 --seconds 1 --rounds 1 --kills 1",
        (ETCD, H2LOAD),
    ),
    "slow-members": Benchmark(
        "compare/slow_members.py",
        "etcd rtt:1 rtt:50 rtt:200 rtt:500 pause:450 pause:900 busy:20 --seconds 8 --failovers 3",
        "etcd rtt:1 --seconds 1 --failovers 1",
        (ETCD,),
    ),
    "kubernetes": Benchmark(
        "kubernetes_load.py", "--nodes 5000 --seconds 30", "--nodes 10 --seconds 2", (ETCD,), helper="kubernetes-load"
    ),
    "sqlite": Benchmark(
        "compare/applications/targets.py",
        "--only commit --only lag --only litestream --rounds 4",
        "--only commit --only lag --only litestream --rounds 1",
    ),
    "failover": Benchmark(
        "compare/applications/targets.py", "--only death --only move --rounds 6", "--only death --only move --rounds 1"
    ),
    "switchover": Benchmark("switchover.py", "--megabytes 1000 --files 10000", "--megabytes 1 --files 10"),
    "ingress": Benchmark(
        "ingress.py",
        "--connections 64 --body-bytes 100 --seconds 2 --rounds 3",
        "--connections 64 --body-bytes 100 --seconds 1 --rounds 1",
        (H2LOAD, NGINX, CADDY, HAPROXY),
    ),
    "slow-disk": Benchmark(
        "slow_disk.py", "--fsync-ms 2 --round-trip-ms 0.5 --turns 20", "--fsync-ms 2 --round-trip-ms 0.5 --turns 1"
    ),
    "directory": Benchmark(
        "compare/applications/directory.py", "--files 10000 --bytes 100000", "--files 20 --bytes 1000"
    ),
    "scrub-cost": Benchmark(
        "scrub_cost.py",
        "--megabytes 64 --clients 16 --seconds 4 --rounds 6",
        "--megabytes 8 --clients 16 --seconds 1 --rounds 1",
        (H2LOAD,),
    ),
    "link-use": Benchmark("compare/applications/link_use.py", "--mbit 5 20 100 --seconds 6", "--mbit 20 --seconds 1"),
}
