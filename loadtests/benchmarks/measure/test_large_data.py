"""The checks of the benchmark for large data notice lost and doubled writes, and failed requests."""

import pytest

from benchmarks.measure.large.checker import Checker
from benchmarks.measure.large.data import Documents
from harness import Local, until

COUNT = 150


@pytest.fixture
def cluster(start_cluster):
    return start_cluster(Local, nodes=1)


@pytest.fixture
def documents(cluster):
    documents = Documents(COUNT, 100)
    documents.load(cluster)
    documents.prove(cluster, COUNT)
    return documents


def test_lost_document_fails_the_proof(cluster, documents):
    cluster.delete("document", documents.id_of(7))
    with pytest.raises(AssertionError, match=f"1 documents are lost, such as {documents.id_of(7)}"):
        documents.prove(cluster, 0)


def test_second_write_fails_the_proof(cluster, documents):
    cluster.command("document", documents.id_of(7), "put", {"value": 1})
    with pytest.raises(AssertionError, match="has version 2"):
        documents.prove(cluster, 0)


def test_other_values_fail_the_proof(cluster, documents):
    with pytest.raises(AssertionError, match="another value"):
        Documents(COUNT, 101).prove(cluster, 1)


@pytest.mark.parametrize(("by", "fault"), [(1, "doubled"), (-1, "lost")])
def test_wrong_counter_fails_the_proof(cluster, documents, by, fault):
    checker = Checker(cluster, documents)
    checker.add(3)
    checker.prove()

    cluster.command("counter", "c3", "add", {"by": by})
    with pytest.raises(AssertionError, match=f"a write is {fault}"):
        checker.prove()


def test_outage_counts_as_failed_requests(cluster, documents):
    with Checker(cluster, documents) as checker:
        until("a request is answered", lambda: checker.latencies)
        assert not checker.failures

        cluster.kill_all()
        until("a request fails", lambda: checker.failures)
        cluster.start()
    checker.prove()
