"""Shows that the checks fail for wrong pages."""

import tempfile
import unittest
from pathlib import Path

from . import commands, examples, metrics, names, pages, settings, structure


def page(text):
    with tempfile.NamedTemporaryFile("w", suffix=".md", encoding="utf-8") as file:
        file.write(f"# Title\n<!-- cluster: none -->\n{text}")
        file.flush()
        return pages.read(Path(file.name))


def run(text):
    examples.run_page(page(text), Path("/nonexistent"))


class Examples(unittest.TestCase):
    def test_blocks_share_one_shell(self):
        run("```sh\nA=1; mkdir b; cd b\n```\n```toml file=c/d\ne\n```\n```console\n$ echo $A; seq 3; cat ../b/c/d\n1\n…\n3\ne\n```")

    def test_wrong_examples_fail(self):
        for block in ["sh\nfalse\ntrue", "sh\nexit 0", "console\n$ echo a\nb", "console\n$ seq 2\n1", "console\n$ false", "console\nls"]:
            with self.subTest(block), self.assertRaises(pages.Defect):
                run(f"```{block}\n```")

    def test_marked_blocks_do_not_run(self):
        run("```sh needs=kubernetes\nfalse\n```")

    def test_eventually_waits_for_background(self):
        run("```sh background\nsleep 0.3; echo a > b; sleep 600\n```\n```console eventually\n$ cat b\na\n```")


class Structure(unittest.TestCase):
    def test_wrong_blocks_are_named(self):
        manifest = 'toml\n[package]\n[dependencies]\nserde = "0.9"'
        for block in ["sh need=kafka", "sh needs=luck", "mermaid", "rust from=Cargo.toml\nabsent", manifest]:
            with self.subTest(block):
                self.assertTrue(list(structure.block_defects(page(f"```{block}\n```").blocks[-1])))

    def test_only_the_totals_are_limited(self):
        self.assertFalse(list(structure.excess_length(page("## 1. Begin\n" + "word " * 5000))))
        self.assertFalse(list(structure.excess_size([structure.WORDS_MAX] + [0] * (structure.PAGES_MAX - 1))))
        self.assertTrue(list(structure.excess_size([structure.WORDS_MAX, 1])))
        self.assertTrue(list(structure.excess_size([1] * (structure.PAGES_MAX + 1))))

    def test_readme_and_measurements_have_a_length(self):
        for path, limit in [(pages.ROOT / "README.md", 750), (pages.MANUAL / "internals/measurements.md", 2000)]:
            with self.subTest(path):
                self.assertTrue(path.is_file())
                self.assertFalse(list(structure.excess_length(pages.Page(path, ["word " * limit], []))))
                self.assertTrue(list(structure.excess_length(pages.Page(path, ["word " * (limit + 1)], []))))


class Names(unittest.TestCase):
    repository = names.Repository.of(["node/shard/src/state/hold.rs", "loadtests/run"], ["lost_attempts_settle_once"])

    def unknown(self, text, part="internals"):
        written = page(text)
        return list(names.unknown(pages.Page(pages.MANUAL / part / "a.md", written.prose, written.blocks), self.repository))

    def test_existing_names_pass(self):
        files = "`hold.rs`, `shard/state/hold.rs`, `node/shard/`, `loadtests/run --list`, `/v1/kinds`, `cart/alice`"
        self.assertFalse(self.unknown(f"{files}, `lost_attempts_settle_once`, `tests::lost_attempts_settle_on…`"))

    def test_missing_names_fail(self):
        for name in ["shard/hold.rs", "old.rs", "node/raft", "raft/", "loadtests/gone --list", "lost_attempts_settle_on", "a_b_c_d…"]:
            with self.subTest(name):
                self.assertEqual(len(self.unknown(f"See `{name}`.")), 1)

    def test_guides_may_name_the_readers_files(self):
        self.assertFalse(self.unknown("`kinds/cart.ts`, `my_cart_is_empty`\n```rust\nfn my_cart_is_empty() {}\n```", "build"))
        self.assertTrue(self.unknown("`node/gone.rs`", "build"))


class SharedText(unittest.TestCase):
    def test_equal_options_are_printed_once(self):
        helps = {
            "a": "Usage: a\n\nCommands:\n  b  Runs b\n\nCommands to learn:\n  help  Helps\n\n"
            "Options:\n      --url <URL>  Where\n      --at  When\n",
            "a b": "Runs b\n\nOptions:\n      --url <URL>\n          Where\n\n      --at\n          Other\n\n  -h, --help\n",
        }
        text = commands.markdown(["a"], lambda words: helps[" ".join(words)])
        self.assertEqual([text.count(word) for word in ("Where", "When", "Other", "Runs b", "help")], [1, 1, 1, 1, 0])
        self.assertIn("Subcommands: [`b`](#a-b).", text)
        self.assertNotIn("Further options", text)

        helps["c"] = "Options:\n      --url <URL>  Where\n"
        self.assertIn("Further options: [`--url`](#a).", commands.markdown(["a", "c"], lambda words: helps[" ".join(words)]))

    def test_equal_settings_are_linked(self):
        node, own = (list(settings.toml_entries(f"[peer]\n# Secret.\nkey = 1\n# Port.\nport = {port}")) for port in (1, 2))
        text = "\n".join(settings.without_shared(own, node, lambda anchor: f"[for nodes](node-settings.md{anchor})"))
        self.assertNotIn("Secret.", text)
        self.assertIn("**`peer.port`** = `2`", text)
        self.assertIn("**`peer.key`**: the same as [for nodes](node-settings.md#peer).", text)


class Metrics(unittest.TestCase):
    def test_closures_give_type_and_labels(self):
        text = 'let count = |a, b| page.counter(a, b, &[("flow", flow)]); let help = "Long \\\n  text."; count("berth_node_x", help);'
        found = metrics.of_name(metrics.NAME.search(text), text)
        self.assertEqual(found, metrics.Metric("berth_node_x", "counter", ["flow"], "Long text."))

    def test_metrics_may_be_table_rows(self):
        text = 'for (name, help) in [("berth_node_x", "Row.")] { page.observed_gauge(name, help, &[("to", to)], read); }'
        self.assertEqual(metrics.of_name(metrics.NAME.search(text), text), metrics.Metric("berth_node_x", "gauge", ["to"], "Row."))

    def test_help_may_be_in_a_tuple(self):
        text = 'let help = "Old."; let (of, help) = (f(a, b), "New."); page.gauge("berth_node_x", help, &[]);'
        self.assertEqual(metrics.of_name(metrics.NAME.search(text), text).help, "New.")
