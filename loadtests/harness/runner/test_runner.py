"""Runs a copy of loadtests/run in a small repository, and compares the real table with the chaos scenarios."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TABLE = """
helpers = ["loadtests/run", "loadtests/harness/runner/main.py"]
foundations = ["toolchain"]
product = ["engine"]
program_tools = ["greeting"]

[tools]
greeting = "word=hello"
broken = "false"

[suites.good]
about = "Passes."
when = { merge = "small", night = "full" }
budget = 60
tools = ["greeting"]
guards = ["source"]
commands = [{ run = "echo $word", small = "few", full = "many" }, { run = "echo slow", small = false }]

[suites.bad]
about = "Fails in the middle of its first command."
when = { release = "small" }
tools = []
guards = [".gitignore"]
commands = ["false | cat; echo hidden", "echo later"]

[suites.unready]
about = "Lacks its tool."
when = {}
tools = ["broken"]
guards = ["source"]
commands = ["echo hidden"]
"""


class Runner(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in (".gitignore", ".ci/common", "loadtests/run", "loadtests/harness/runner/main.py", "loadtests/harness/runner/table.py"):
            shutil.copy(ROOT / name, self.write(name, ""))
        self.write("loadtests/suites.toml", TABLE)
        for name in ("source/a", "engine/a", "toolchain"):
            self.write(name, "a")
        for words in ("init --initial-branch main", "add .", "commit --no-gpg-sign --message first"):
            self.git(words)

    def git(self, words):
        subprocess.check_output(["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *words.split()], cwd=self.root)

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def output(self, words, status=0):
        ran = subprocess.run([self.root / "loadtests/run", *words.split()], capture_output=True, text=True, timeout=120)
        self.assertEqual(ran.returncode, status, ran.stdout + ran.stderr)
        return ran.stdout or ran.stderr

    def echoed(self, words, status=0):
        return sorted(re.findall(r"^[a-z ]+$", self.output(words, status), re.MULTILINE))

    def test_occasions_choose_suites_and_sizes(self):
        self.assertEqual(self.echoed("--when merge"), ["hello few"])
        self.assertEqual(self.echoed("--when night"), ["hello many", "slow"])

    def test_a_release_runs_every_automatic_suite(self):
        self.assertEqual(self.echoed("--when release", 1), ["hello few", "later"])

    def test_a_command_can_stay_out_of_merges(self):
        self.write("loadtests/suites.toml", TABLE.replace("small = false", "merge = false"))
        self.assertEqual(self.echoed("--when merge"), ["hello few"])
        self.assertEqual(self.echoed("good"), ["hello few", "slow"])

    def test_a_command_can_wait_for_changes_of_its_files(self):
        self.write("loadtests/suites.toml", TABLE.replace("small = false", 'merge = ["source"]'))
        self.git("commit --all --amend --no-gpg-sign --no-edit")
        self.assertEqual(self.echoed("--when merge"), ["hello few", "slow"], "without a history, nothing is left out")

        for changed, expected in [("engine/a", ["hello few"]), ("source/a", ["hello few", "slow"])]:
            self.write(changed, "b")
            self.assertEqual(self.echoed("--when merge"), expected)
            self.git("commit --all --no-gpg-sign --message next")
            self.assertEqual(self.echoed("--when merge"), expected, "on main, the last commit counts")

    def test_overruns_are_printed_and_fail_nothing(self):
        self.assertNotIn("over budget", self.output("--when merge"))

        self.write("loadtests/suites.toml", TABLE.replace("budget = 60", "budget = 1").replace("echo $word", "sleep 2; echo"))
        self.assertRegex(self.output("--when merge"), r"over budget: good took \d+ s, and its budget is 1 s")

    def test_each_suite_of_a_merge_needs_a_budget(self):
        for wrong in ["", 'budget = "1m"', "budget = 0"]:
            self.write("loadtests/suites.toml", TABLE.replace("budget = 60", wrong))
            self.assertIn("`budget`", self.output("--check", 1))

    def test_product_code_chooses_suites_without_other_tools(self):
        self.write("engine/a", "b")
        self.assertEqual(json.loads(self.output("--json --changed")), ["good"])

        self.write("loadtests/suites.toml", TABLE.replace('\ntools = ["greeting"]', '\ntools = ["greeting", "broken"]'))
        self.assertEqual(json.loads(self.output("--json --changed")), [])

    def test_failures_count_and_stop_nothing_else(self):
        self.assertEqual(self.echoed("bad good", 1), ["hello few", "later"])
        self.assertEqual(self.echoed("--jobs 2 unready good", 1), ["hello few"])

    def test_the_summary_quotes_only_failed_commands(self):
        self.write("loadtests/suites.toml", TABLE.replace("echo later", "echo the cause; false"))
        summary = self.output("--jobs 2 bad good", 1).partition("--- summary")[2]
        self.assertIn("FAILED bad > the cause\n", summary)
        self.assertNotIn("> hello", summary)

    def test_an_empty_choice_does_not_pass(self):
        self.assertIn("no suite 'god'", self.output("god", 1))
        self.assertIn("no suite meets", self.output("good --only absent", 1))
        self.assertIn("absent", self.output("--changed absent", 1))

    def test_the_diff_chooses_suites(self):
        self.write("source-notes/a", "b")
        self.assertEqual(json.loads(self.output("--json --changed")), [])
        for words in ("switch --quiet --create work", "mv source/a b", "commit --no-gpg-sign --message second"):
            self.git(words)
        self.assertEqual(json.loads(self.output("--json --changed")), ["good"])

    def test_commits_on_main_count_until_they_are_pushed(self):
        self.git("update-ref refs/remotes/origin/main HEAD")
        self.write("source/a", "b")
        self.git("commit --all --no-gpg-sign --message second")
        self.assertEqual(json.loads(self.output("--json --changed")), ["good"])

    def test_a_changed_foundation_chooses_every_suite(self):
        self.write("toolchain", "new")
        self.assertEqual(json.loads(self.output("--json --changed")), ["good", "bad"])

    def test_a_text_in_place_of_a_list_is_named(self):
        self.write("loadtests/suites.toml", TABLE.replace('["source"]', '"source"'))
        self.assertIn("`guards` must be a list", self.output("--check", 1))

    def test_scripts_without_a_row_fail_the_check(self):
        self.output("--check")
        self.write("source/probe", "").chmod(0o755)
        self.write("source/page.test.js", "")
        self.write("source/race.py", 'if __name__ == "__main__":\n    pass\n')
        self.assertEqual(self.output("--check", 1).count("no suite runs source/"), 3)

    def test_mistakes_in_the_table_are_named(self):
        for right, wrong in [("night", "nightly"), ("guards", "guard"), ("source", "sources"), ("echo later", "source/gone.py")]:
            self.write("loadtests/suites.toml", TABLE.replace(right, wrong))
            self.assertIn(wrong, self.output("--check", 1))

    def test_a_chain_that_could_hide_a_failure_is_refused(self):
        self.write("loadtests/suites.toml", TABLE.replace("echo later", "false && true; echo later"))
        self.assertIn("use a semicolon", self.output("--check", 1))


class RealTable(unittest.TestCase):
    def test_every_chaos_scenario_has_a_row(self):
        sys.path.append(str(ROOT / "loadtests"))
        from chaos.run import SCENARIOS

        named = re.findall(r"chaos/run\.py ([\w-]+)", (ROOT / "loadtests/suites.toml").read_text())
        self.assertEqual(set(named), set(SCENARIOS))


if __name__ == "__main__":
    unittest.main()
