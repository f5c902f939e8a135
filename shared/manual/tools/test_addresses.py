"""Moves pages in a small repository, and shows that lost addresses are noticed."""

import subprocess
import tempfile
import unittest
from pathlib import Path

from . import addresses, book, pages
from .move import Move, Place

FILES = {
    "README.md": "[A](shared/manual/use/a.md), [one](shared/manual/use/a.md#one), [two](shared/manual/use/a.md#two)\n",
    "config/node.toml": "# See shared/manual/use/a.md.\n",
    "shared/manual/addresses.toml": 'printed = ["use/a.md"]\n[moved]\n"use/older.md" = "use/a.md#one"\n',
    "shared/manual/SUMMARY.md": "- [A](use/a.md)\n- [B](use/b.md)\n",
    "shared/manual/use/a.md": "# A\n\n[B](b.md), [two](#two)\n\n## One\n\n```sh\n# [B](b.md)\n```\n\n## Two\n",
    "shared/manual/use/b.md": "# B\n\n[one](a.md#one)\n\n## One\n\n## Rest\n",
}


class Moves(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.manual = self.root / "shared/manual"
        for name, text in FILES.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        self.release = subprocess.check_output("git init -q && git add . && git write-tree", shell=True, cwd=self.root, text=True).strip()

    def move(self, old, new, appends=False, skip=()):
        Move(self.manual, Place.of(old, self.manual), Place.of(new, self.manual), list(skip)).run(appends)
        self.assertEqual(self.defects(), [])

    def defects(self):
        return [*addresses.defects(self.manual), *addresses.forgotten(self.release, self.manual)]

    def text(self, name):
        return (self.manual / name).read_text()

    def test_renamed_pages_keep_all_links(self):
        self.move("use/a.md", "run/c.md")
        self.assertEqual(self.text("run/c.md"), FILES["shared/manual/use/a.md"].replace("[B](b.md),", "[B](../use/b.md),"))
        self.assertEqual(self.text("../../README.md"), FILES["README.md"].replace("use/a", "run/c"))
        self.assertEqual(self.text("../../config/node.toml"), "# See shared/manual/run/c.md.\n")
        self.assertEqual(self.text("SUMMARY.md"), "- [A](run/c.md)\n- [B](use/b.md)\n")
        redirects = book.redirects(addresses.read(self.manual).moved)
        self.assertEqual(redirects, {"use/a.html": "../run/c.html", "use/older.html": "../run/c.html#one"})

    def test_merged_pages_keep_surviving_anchors(self):
        self.move("use/a.md", "use/b.md#rest")
        expected = "[A](shared/manual/use/b.md#rest), [one](shared/manual/use/b.md#one), [two](shared/manual/use/b.md#rest)\n"
        self.assertEqual(self.text("../../README.md"), expected)
        self.assertIn("[one](#one)", self.text("use/b.md"))
        self.assertEqual(self.text("SUMMARY.md"), "- [B](use/b.md)\n")

    def test_appended_pages_become_sections(self):
        self.move("use/a.md", "use/b.md", appends=True)
        self.assertIn("## Rest\n\n## A\n", self.text("use/b.md"))
        self.assertIn("```sh\n# [B](b.md)\n```\n\n### Two", self.text("use/b.md"))
        self.assertIn("[A](shared/manual/use/b.md#a)", self.text("../../README.md"))

    def test_printed_addresses_follow_later_moves(self):
        self.move("use/a.md", "use/b.md")
        self.move("use/b.md", "../../tests/README.md")
        self.assertEqual(self.text("use/a.md"), f"{pages.POINTER_TITLE}\n\nSee [B](../../../tests/README.md).\n")
        self.assertFalse((self.manual / "use/b.md").exists())
        self.assertEqual(book.redirects(addresses.read(self.manual).moved)["use/b.html"], f"{book.repository()}/tests/README.md")

    def test_sections_move_without_their_page(self):
        self.move("use/a.md#two", "use/b.md#rest")
        self.assertIn("[two](b.md#rest)", self.text("use/a.md"))
        self.assertIn("[one](shared/manual/use/a.md#one), [two](shared/manual/use/b.md#rest)", self.text("../../README.md"))

    def test_skipped_files_stay_unchanged(self):
        self.move("use/a.md", "use/b.md", skip=["config/*"])
        self.assertEqual(self.text("../../config/node.toml"), FILES["config/node.toml"])

    def test_wrong_moves_change_nothing(self):
        for old, new in [("use/x.md", "use/b.md"), ("use/a.md", "use/b.md#x"), ("use/a.md", "use/a.md#one"), ("use/a.md", "use")]:
            with self.subTest(new), self.assertRaises(pages.Defect):
                self.move(old, new)
        self.assertEqual({name: (self.root / name).read_text() for name in FILES}, FILES)

    def test_deleted_pages_are_noticed(self):
        (self.manual / "use/a.md").unlink()
        found = "\n".join(self.defects())
        for cause in ["use/older.md has moved to", "a release prints", "config/node.toml names", "the last release has the page use/a.md"]:
            self.assertIn(cause, found)

    def test_unlisted_printed_addresses_are_noticed(self):
        (self.manual / "addresses.toml").write_text("printed = []\n[moved]\n")
        self.assertEqual(self.defects(), ['addresses.toml: the last release prints "use/a.md"; add it to `printed`'])
