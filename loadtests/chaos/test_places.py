#!/usr/bin/env python3
"""Tests that tools leave the user's files alone.

    python3 loadtests/chaos/test_places.py
"""

import os
import runpy
import sys
import tempfile
import unittest
from pathlib import Path

sys.path[0] = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

from chaos import places  # noqa: E402


class Places(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def test_a_folder_with_files_gets_a_subfolder(self):
        self.assertEqual(places.empty_folder(str(self.folder), "run-"), str(self.folder))
        (self.folder / "notes.txt").write_text("mine")
        chosen = Path(places.empty_folder(str(self.folder), "run-"))
        self.assertEqual((chosen.parent, os.listdir(chosen)), (self.folder, []))

    def test_only_an_earlier_report_is_replaced(self):
        report = self.folder / "report.md"
        report.write_text("# Faults, and more")
        places.check_replaceable(str(report), "# Faults")
        self.assertRaises(SystemExit, places.check_replaceable, str(report), "# Other")

    def test_only_an_earlier_image_is_replaced(self):
        build = runpy.run_path(str(Path(__file__).parents[2] / "deploy/image/build"))
        out, image = self.folder / "berth.tar", build["Tar"]()
        image.file("oci-layout", b"{}")
        out.write_bytes(image.finish())
        build["check_replaceable"](out)
        out.write_text("mine")
        self.assertRaises(SystemExit, build["check_replaceable"], out)


if __name__ == "__main__":
    unittest.main()
