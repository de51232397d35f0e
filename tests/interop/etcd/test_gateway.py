"""Every difference between etcd's JSON gateway and Quorate's is in the manual.

REQUESTS sets the number of requests in each mode, and SEED the seed.
"""

import os
import re
from contextlib import closing

from comparison import Client, Crashed, Trial
from quorate_harness import ROOT, TIMEOUT_S
from servers import Case, Etcd, Member, b64, serving
from test_users import enable

MANUAL = " ".join((ROOT / "docs/reference/etcd.md").read_text().split())
FLAGS = ["--bcrypt-cost=4", "--unsafe-no-fsync", "--auth-token-ttl=36000", "--auto-compaction-retention=100h"]
DENIED = r"HTTP \d+, \d+, etcdserver: (permission denied|user name is empty|authentication failed.*)"

# A pattern for the name of a kind of difference, and the words with which the manual describes it.
DOCUMENTED = {
    "range: with a sort target but no order.*": "sorts before it applies the limit",
    "range: among more than 12 keys.*": "equal keys stay in key order",
    "txn, watch: etcd takes the revision -1.*": "the revision -1",
    "lock, election: the same error.*": "errors of locks and elections",
    "auth: etcd keeps an old entry.*": "a permission that is granted again",
    "auth/role/get: ranges with the same start.*": "ordered by their ends",
    "any: both refuse.*": "a request with several faults",
    "kv, watch: etcd denies a range that ends before.*": "a range that ends before it begins",
    "kv/txn: Quorate needs a login for a transaction without keys": "a transaction without keys",
    "kv/txn: etcd does not check the rights for a nested transaction": "every branch of a nested transaction",
    "kv/txn: etcd does not check the rights for the keys of a put's lease": "a put with a lease in a transaction",
    "watch: etcd checks only the first key of a range without an end": "a watch with `--from-key`",
    "json: Quorate accepts a line break in base64": "line breaks in base64",
    "json: Quorate does not check the type of `physical`": "any value for `physical`",
    rf"kv/compaction: etcd: ({DENIED} \| Quorate: succeeds|succeeds \| Quorate: {DENIED})": "and compact only if",
    rf"lease/leases: (\.leases.*|etcd: {DENIED} \| Quorate: succeeds)": "`lease list` shows it only",
    rf"lease/\w+: etcd: succeeds \| Quorate: {DENIED}": "the calls for leases need a login",
    rf"auth/status: etcd: {DENIED} \| Quorate: succeeds": "`AuthStatus` needs none",
}


class Gateways(Case):
    def start(self) -> tuple[Etcd, Member]:
        servers = self.servers.add(Etcd).start(*FLAGS), self.servers.add(Member).start(*FLAGS)
        serving(*servers)
        return servers

    def compare(self, mode: str) -> None:
        servers = self.start()
        etcd, quorate = (Client(server.port) for server in servers)
        trial = Trial(etcd, quorate, int(os.environ.get("SEED", "1")), mode)
        with closing(etcd.connection), closing(quorate.connection):
            self.addCleanup(trial.drop_watches)
            try:
                trial.run(int(os.environ.get("REQUESTS", "1000")))
            except Crashed as request:
                # etcd panics at some reads of a past revision. This raises if it was not etcd that stopped.
                servers[0].process.wait(TIMEOUT_S)
                print(f"\nNOT RUN: the requests after {request}, at which etcd exited")
        print(f"\n{dict(trial.counts)}", *(f"{count:5} {kind}" for kind, (count, _) in trial.kinds.items()), sep="\n")
        others = [kind for kind in trial.kinds if not any(re.fullmatch(it, kind) for it in DOCUMENTED)]
        self.assertFalse(others, "".join(f"\n{kind}\n  {trial.kinds[kind][1]}" for kind in others))
        self.assertGreater(trial.counts["(events)"], 0)

    def test_the_manual_has_each_accepted_difference(self) -> None:
        self.assertEqual([words for words in DOCUMENTED.values() if words not in MANUAL], [])

    def test_keys_leases_watches_and_elections(self) -> None:
        self.compare("kv")

    def test_users_whose_rights_change(self) -> None:
        self.compare("auth")

    def test_other_spellings(self) -> None:
        self.compare("json")

    def test_a_watch_without_a_valid_login_is_cancelled(self) -> None:
        answers = []
        for server in self.start():
            enable(server)
            with closing((client := Client(server.port)).connection):
                for user in (None, "nobody"):
                    first, response = client.watch({"key": b64("a/1"), "watch_id": 7}, user)
                    response.close()
                    answers.append({name: it for name, it in first.items() if name != "header"})
        self.assertEqual(answers[2:], answers[:2])
        self.assertTrue(all(it["canceled"] for it in answers))
