"""Users find the secrets that they may see, and no others, on every path and after every sort of change.

A seed draws the rules of four kinds, the roles of three users, and steps: changes of role, deletions, erasures, reused ids, and releases,
migrations and rollbacks with and without consent. After each step, every user tries every path of paths.py, and all bytes of the answers
and of the open streams are searched for secrets. model.py says which ones they may have.

The seed chooses the steps and the requests, but not their timing. The small size takes each sort of step once, and sends requests on
a third of the paths after each. The full size has many longer runs. The other tests make the cluster differ from the model, and require
that each path reports it.
"""

from contextlib import contextmanager
from dataclasses import replace
from itertools import cycle
from random import Random

import pytest

from scenarios.leaks.course import WITHOUT_CONSENT, Course, draw_steps
from scenarios.leaks.judge import secrets_in
from scenarios.leaks.model import EVENTS, FIELDS, KINDS, ReadRule, Rules
from scenarios.leaks.paths import REQUEST_PATHS, STREAM_PATHS
from scenarios.leaks.world import World

ALL_PATHS = {str(path) for path in REQUEST_PATHS + STREAM_PATHS}
OPEN = Rules([ReadRule(["anyone"])], "anyone", list(FIELDS), list(EVENTS), is_past_shown=True)
CLOSED = replace(OPEN, state=[], events=[])
# A planted fault may escape a step, because the step draws its targets, and gateways notice new rules only after a second.
PLANTED_STEPS_MAX = 10


def pytest_generate_tests(metafunc):
    if "run" in metafunc.fixturenames:
        metafunc.parametrize("run", range(16 if metafunc.config.option.full else 1))


@pytest.fixture
def world(start_cluster):
    return start_cluster(World, nodes=1, shards=2)


def test_users_see_only_their_secrets(world, seed, full, run):
    random = Random(f"{seed}/{run}")
    with Course(world, random) as course:
        if not full:
            # Most operations have at least three transports, so each sweep still has one of them.
            course.audience.turns = cycle(REQUEST_PATHS[first::3] for first in range(3))

        print(f"Run {run} of seed {seed} begins with {course.model.release}")
        for step in [Course.change_nothing, *(step for _ in range(2 if full else 1) for step in draw_steps(random))]:
            print(f"---- {step.__name__}")
            course.take(step)
            if course.judge.faults:
                pytest.fail("\n".join(sorted(fault.text for fault in course.judge.faults)[:20]), pytrace=False)

    idle = ALL_PATHS - course.audience.paths_with_secrets
    assert len(idle) < len(ALL_PATHS) / 4, f"the run has drawn too little that users may see; no secret came on {sorted(idle)}"
    print(f"No secret came on these paths: {sorted(idle)}")


def test_each_path_catches_a_shown_field(world, seed):
    with planted_course(world, seed, CLOSED) as course:
        deploy_secretly(world, OPEN)
        assert_reported(course, "leak", ALL_PATHS)

    page = world.server.get("/v1/entities/board?order=memo&limit=1")
    assert secrets_in([page["next"]]) == {page["entities"][0]["fields"]["memo"]}, "the search overlooks the values in cursors"


@pytest.mark.proof
def test_each_path_catches_a_withheld_field(world, seed):
    with planted_course(world, seed, OPEN) as course:
        deploy_secretly(world, CLOSED)
        course.audience.patience = 0.5
        assert_reported(course, "refusal", ALL_PATHS)


@pytest.mark.proof
def test_past_states_catch_an_open_past(world, seed):
    with planted_course(world, seed, replace(OPEN, is_past_shown=False)) as course:
        deploy_secretly(world, OPEN)
        assert_reported(course, "leak", {path for path in ALL_PATHS if path.startswith(("a past", "a retry"))})


@pytest.mark.proof
def test_requests_catch_a_skipped_erasure(world, seed):
    with planted_course(world, seed, OPEN) as course:
        for entity in course.model.entities:
            course.model.remove(entity, "erased")
        assert_reported(course, "leak", set(map(str, REQUEST_PATHS)))


@pytest.mark.proof
def test_a_release_without_consent_is_caught(world, seed, monkeypatch):
    with planted_course(world, seed, CLOSED) as course:
        monkeypatch.setattr(world, "deploy", lambda release, _: World.deploy(world, release, list(KINDS)))
        course.deploy(dict.fromkeys(KINDS, OPEN), has_consent=False)
        assert {fault.path for fault in course.judge.faults} == {WITHOUT_CONSENT}


@contextmanager
def planted_course(world, seed, rules):
    """Begins with an honest step, which opens the streams and leaves commands to retry."""
    with Course(world, Random(seed), dict.fromkeys(KINDS, rules)) as course:
        course.take(Course.change_nothing)
        assert course.judge.faults == []
        yield course


def deploy_secretly(world, rules):
    release = dict.fromkeys(KINDS, rules)
    assert world.deploy(release, world.consents_for(release))


def assert_reported(course, sort, paths):
    for _ in range(PLANTED_STEPS_MAX):
        course.take(Course.change_nothing)
        silent = paths - {fault.path for fault in course.judge.faults if fault.sort == sort}
        if not silent:
            return
    pytest.fail(f"these paths report no {sort}: {sorted(silent)}")
