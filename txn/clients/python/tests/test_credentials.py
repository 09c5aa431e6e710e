"""Tests of the credentials that a broker's settings take from the environment."""

import os
import unittest
from unittest.mock import patch

from checkback import Broker


class CredentialsTest(unittest.TestCase):
    def test_credentials_omit_the_line_break_and_the_mark_of_their_file(self):
        with patch.dict(os.environ, MQ_ACCESS_KEY="shop\n", MQ_SECRET_KEY="\ufeff secret \r\n"):
            broker = Broker("127.0.0.1:8081")
        self.assertEqual((broker.access_key, broker.secret_key), ("shop", " secret "))
