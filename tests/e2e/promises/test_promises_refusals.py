"""The number of copies follows the cluster, and what cannot be replicated is refused."""

import json
import sqlite3
import sys
from contextlib import closing

from promise_case import Case, shell, status, words
from quorate_harness import Node, form_cluster, retry, until

DATABASE = 'database.main.path = "main.db"'
# Notes the result of each use of a replicated file, an excluded one and one outside.
USES = """
import errno, mmap, os, sys, time
def synchronous(path): os.open(path, os.O_WRONLY | os.O_DSYNC)
def durable(path): os.pwritev(os.open(path, os.O_WRONLY), [b"x"], 0, os.RWF_DSYNC)
def mapped(path): mmap.mmap(os.open(path, os.O_RDWR), 0)
def tagged(path): os.setxattr(path, "user.shelf", b"3")
def read(path): mmap.mmap(os.open(path, os.O_RDWR), 0, prot=mmap.PROT_READ)
os.chdir(os.environ["QUORATE_FILES_1"])
os.makedirs("new", exist_ok=True)
with open(sys.argv[1], "a") as events:
    for path in ("new/index", "index.tmp", sys.argv[1] + ".outside"):
        with open(path, "w") as file:
            file.write("contents")
        for use in (synchronous, durable, mapped, tagged, read):
            try:
                use(path)
                print("allowed", file=events)
            except OSError as error:
                print("refused" if error.errno == errno.EOPNOTSUPP else error.errno, file=events)
    print("done", file=events)
time.sleep(1000)
"""


def wanted(node: Node) -> int:
    return int(status(node)["databases"][0]["wanted"])


def sql(statement: str) -> list[str]:
    return ["app", "exec", "shop", "--", "sh", "-c", f'sqlite3 "$QUORATE_DATABASE_MAIN" "{statement}"']


class Copies(Case):
    def test_copies_rise_as_nodes_join_and_stay_when_they_are_lost(self) -> None:
        (first,) = self.cluster("a", "--apps")
        definition = self.directory / "shop.toml"
        definition.write_text(f'name = "shop"\n{self.program()}\n{DATABASE}\ndatabase.main.copies = 3')
        first.run("deploy", definition)
        first.run(*sql("CREATE TABLE alone (x)"))
        self.assertEqual((wanted(first), status(first)["can_lose"][0]["kind"]), (1, "copies"))

        others = []
        for name in "bc":
            others.append(self.node(name, "--apps"))
            others[-1].join(first)
            first.run("cluster", "add", others[-1].id)
            until("the new node has a copy", lambda: wanted(first) == 1 + len(others))
        self.assertEqual(words(self.events), ["start"])
        self.assertEqual(status(first)["can_lose"][0]["kind"], "nothing")

        others[1].kill()
        retry(lambda: self.assertIn("are blocked", str(status(first))))
        self.assertEqual(wanted(first), 3)

    def test_a_database_is_found_on_a_node_that_was_not_chosen(self) -> None:
        nodes = [self.node(name, "--apps") for name in "abcd"]
        form_cluster(nodes)
        holder = nodes[3]
        holder.retry("node", "label", holder.id, "disk=old")
        path = holder.data / "apps/shop/files/main.db"
        path.parent.mkdir(parents=True)
        with closing(sqlite3.connect(path)) as database:
            database.executescript("CREATE TABLE stock (item); INSERT INTO stock VALUES ('rope')")
        self.apply(nodes[0], self.program(), DATABASE, 'place.avoid = ["disk=old"]')
        retry(lambda: self.assertIn(f"{holder.id[:10]} may have it", str(status(nodes[0]))))
        self.assertEqual(words(self.events), [])
        nodes[0].attempt("app", "move", "shop", holder.id)
        self.await_ready(nodes[0])
        self.assertEqual(nodes[0].run(*sql("SELECT item FROM stock")).split(), ["rope"])


class ChangedData(Case):
    def test_a_definition_that_drops_its_data_needs_an_answer(self) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), DATABASE, 'files = ["uploads"]')
        self.await_ready(node)
        definition = self.directory / "shop.toml"
        definition.write_text(definition.read_text().replace("uploads", "upload"))

        self.assertIn(b"`quorate app apply --wait`", node.attempt("deploy", definition).stderr)
        for options in ([], ["--without", "main.db"]):
            refusal = node.attempt("app", "apply", *options, definition)
            self.assertEqual(refusal.returncode, 4)
            self.assertIn(b"--without uploads", refusal.stdout + refusal.stderr)
        self.assertEqual(words(self.events), ["start"])

        node.run("app", "apply", "--without", "uploads", definition)
        self.await_event("start", 2)


class Files(Case):
    def test_an_fsync_returns_beside_a_file_that_is_always_being_replaced(self) -> None:
        (node,) = self.cluster("a", "--apps")
        churn = "while :; do echo beat > next; mv next beat; done"
        saves = "for n in $(seq 20); do echo $n > order; sync order; done"
        script = f"cd $QUORATE_FILES_1; {churn} & {saves}; echo saved >> {self.events}; wait"
        self.apply(node, f"run = {shell(script)}", 'files = ["data"]')
        self.assertEqual(self.await_event("saved"), ["saved"])
        self.assertNotIn("keeps changing", str(status(node)))

    def test_a_use_that_files_cannot_replicate_fails(self) -> None:
        (node,) = self.cluster("a", "--apps")
        run = json.dumps([sys.executable, "-c", USES, str(self.events)])
        self.apply(node, f"run = {run}", 'files = ["data"]', 'exclude = ["*.tmp"]')
        self.assertEqual(self.await_event("done"), ["refused"] * 4 + ["allowed"] * 11 + ["done"])
        retry(lambda: self.assertIn("was refused writes through mmap", str(status(node))))

    def test_a_deploy_that_fails_for_a_refused_call_names_the_way_out(self) -> None:
        (node,) = self.cluster("a", "--apps")
        definition = self.directory / "shop.toml"
        run = shell("dd if=/dev/zero of=$QUORATE_FILES_1/log count=1 oflag=dsync && sleep 1000")
        definition.write_text(f'name = "shop"\nrun = {run}\nfiles = ["data"]')
        self.assertIn(b"use a `volume`", node.attempt("deploy", definition).stderr)

    def test_a_commit_with_a_rollback_journal_is_not_acknowledged(self) -> None:
        (node,) = self.cluster("a", "--apps")
        commit = f'sqlite3 "$QUORATE_FILES_1/$0" "$1; CREATE TABLE IF NOT EXISTS t (x)" && echo $0 >> {self.events}'
        script = f"sh -c '{commit}' safe 'PRAGMA journal_mode=WAL'; sh -c '{commit}' unsafe 'SELECT 1'; sleep 1000"
        self.apply(node, f"run = {shell(script)}", 'files = ["data"]')
        retry(lambda: self.assertIn("unsafe is an SQLite database that is not declared", str(status(node))))
        self.assertEqual(set(words(self.events)), {"safe"})
