"""JetStream as a source, during kills."""

import unittest

from connect.broker_cases import histories_equal_channel
from connect.nats_broker import JetStream
from connect.servers import Nats


class Kills(unittest.TestCase):
    def test_the_histories_equal_the_stream(self):
        histories_equal_channel(JetStream(Nats()))
