"""etcdctl prints the same for Quorate as for etcd, apart from revisions, ids and times."""

import json
import re
import subprocess

from quorate_harness import TIMEOUT_S, run
from servers import Case

TXN = 'value("{}") = "{}"\n\nput result yes\nget a\ndel missing\n\nput result no\nget result\n\n'
COMMANDS = [
    "put a 1",
    "put a 2 --prev-kv",
    "put b/1 x",
    "put b/2 z",
    "put b/3 y",
    "get a",
    "get a --print-value-only",
    "get a --hex",
    "get missing",
    "get a b/3",
    "get b/ --prefix",
    "get b/ --prefix --keys-only",
    "get b/ --prefix --limit 2",
    "get b/ --prefix --order DESCEND",
    "get b/ --prefix --sort-by VALUE",
    "get b/2 --from-key",
    "get a --consistency s",
    "get a --rev {first}",
    "get a --rev 999999999",
    "get b/ --prefix --count-only -w fields",
    "get a -w json",
    "put a --ignore-value",
    "put missing --ignore-value",
    ("txn", TXN.format("a", "2")),
    ("txn", TXN.format("a", "other")),
    ("txn", "\nput k 1\nput k 2\n\n\n"),
    "lease grant 600",
    "put leased v --lease {lease}",
    "lease timetolive {lease} --keys",
    "lease keep-alive {lease} --once",
    "lease list",
    "lease revoke {lease}",
    "lease revoke {lease}",
    "lease timetolive {lease}",
    "put leased v --lease {lease}",
    "get leased",
    "lock mutex echo held",
    "del a --prev-kv",
    "del b/ --prefix",
    "del missing",
    "put last v",
    "compaction {last}",
    "compaction {last}",
    "get a --rev {first}",
    "watch a --rev {first}",
    "endpoint health",
    "alarm list",
    "defrag",
    "--user root:secret get last",
]
VOLATILE = (
    r"[0-9a-f]{16}|127.0.0.1:\d+|took = \S+|remaining\(\d+s\)|revision \d+"
    r'|"(cluster_id|member_id|\w*revision|raft_term)":\d+|"(ClusterID|MemberID|Revision|RaftTerm)" : \d+'
)


def transcript(url):
    def revision_of(key):
        return json.loads(run("etcdctl", "--endpoints", url, "get", key, "-w", "json"))["kvs"][0]["mod_revision"]

    values, lines = {}, []
    for command in COMMANDS:
        line, stdin = command if isinstance(command, tuple) else (command, "")
        words = ["etcdctl", "--endpoints", url, *line.format(**values).split()]
        done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        if line == "put a 1":
            values["first"] = revision_of("a")
        elif line == "put last v":
            values["last"] = revision_of("last")
        elif line.startswith("lease grant"):
            values["lease"] = done.stdout.split()[1]
        # The client's own log has times and addresses.
        errors = [it for it in done.stderr.splitlines() if not it.startswith('{"level"')]
        lines.append((line, done.returncode, re.sub(VOLATILE, "_", "\n".join([done.stdout, *errors]))))
    return lines


class Etcdctl(Case):
    def test_the_output_is_the_same(self):
        follower = self.servers.cluster(3)[2]
        self.assertEqual(transcript(follower.url), transcript(self.servers.etcd().url))

    def test_members_and_leadership(self):
        nodes = self.servers.cluster(2, witnesses=1)
        status = ["etcdctl", "--endpoints", ",".join(node.url for node in nodes), "endpoint", "status", "-w", "json"]
        second = json.loads(run(*status))[1]["Status"]["header"]["member_id"]
        run(*status[:3], "move-leader", f"{second:x}")
        run("etcdctl", "--endpoints", nodes[0].url, "put", "a", "1")
        self.assertEqual({it["Status"]["leader"] for it in json.loads(run(*status))}, {second})
        self.assertEqual(len(run(*status[:3], "member", "list").splitlines()), 3)
        self.assertEqual(len({line.split()[1] for line in run(*status[:3], "endpoint", "hashkv").splitlines()}), 1)
