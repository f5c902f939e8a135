"""Prepares hand-written modules for `PUT /v1/deployment`."""

GUARDS_MARK = {"berth.strict.js": 'import "berth/strict"; // With all guards.\n'}


def marked(modules: dict[str, str]) -> dict[str, str]:
    """Adds the mark of `berth deploy`, without which a cluster refuses modules. It adds no guards, so it suits only kinds that keep
    nothing in their modules."""
    return modules | GUARDS_MARK
