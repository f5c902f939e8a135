"""Kafka as a sink, during kills."""

import unittest

from broker_cases import channel_equals_histories
from kafka_broker import Kafka


class Kills(unittest.TestCase):
    def test_the_topic_equals_the_histories(self):
        # A lone broker that is killed during a commit can leave that transaction open for good, and no flow gets past it.
        channel_equals_histories(Kafka(brokers=3))
