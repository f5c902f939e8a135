"""Incoming webhooks with a described HMAC or a password. The flows for Twilio and Adyen are those of the manual."""

import base64
import contextlib
import hmac
import json
import re
import unittest
import urllib.request
from urllib.parse import urlencode

from cluster import shared_berth
from connector import Connector
from support import folder, full_only, is_listening, need, unique

from harness import HOST, ROOT, ask, free_port, until

FORM = {"content-type": "application/x-www-form-urlencoded; charset=utf-8"}
# The values of the worked example at twilio.com/docs/usage/security.
TWILIO_KEY, TWILIO_PATH, TWILIO_SIGNATURE = "12345", "/myapp.php?foo=1&bar=2", "L/OH5YylLD5NRKLltdqwSvS0BnU="
TWILIO_FORM = {"To": "+18005551212", "From": "+14158675310", "Digits": "1234", "Caller": "+14158675310", "CallSid": "CA1234567890ABCDE"}
# Those of Adyen's page "Verify HMAC signatures".
ADYEN_KEY = "44782DEF547AAA06C910C43932B1EB0C71FC68D9D0C057550C48EC2ACF6BA056"
ADYEN_ITEM = {
    "pspReference": "7914073381342284",
    "merchantAccountCode": "TestMerchant",
    "merchantReference": "TestPayment-1407325143704",
    "amount": {"value": 1130, "currency": "EUR"},
    "eventCode": "AUTHORISATION",
    "success": "true",
    "additionalData": {"hmacSignature": "coqCmt/IZ4E3CzPvMY8zTjQVL5hYJUiBRg8UU+iCWo0="},
}
PASSWORD = "sixteen:characters"


class Senders(unittest.TestCase):
    def setUp(self):
        self.berth, self.flow, self.port = shared_berth(), unique("flow"), free_port()

    def of_manual(self, name, **variables):
        page = (ROOT / "shared/manual/connect/receive-webhooks.md").read_text()
        config = re.search(rf"\[flows\.{name}\][^`]*", page)[0].replace(f"flows.{name}", f"flows.{self.flow}")
        config = re.sub(r"0\.0\.0\.0:\d+", f"{HOST}:{self.port}", config).replace('"failed"', f'"{folder("letters")}"')
        return Connector(self.berth, re.sub(r"id: \.\w+", f'id: "{self.flow}"', config), variables)

    def of_settings(self, settings, secret):
        config = f"""
            [flows.{self.flow}]
            from = [{{ webhook = "{HOST}:{self.port}", secret = "SECRET", {settings} }}]
            steps = [{{ jq = '{{kind: "counter", id: "{self.flow}", command: "add", body: {{by: (.by | tonumber)}}}}' }}]
            to = {{ commands = true }}
            dead_letters = {{ folder = "{folder("letters")}" }}
        """
        return Connector(self.berth, config, {"SECRET": secret})

    @contextlib.contextmanager
    def listening(self, connector):
        with connector:
            until("the port is open", lambda: is_listening(self.port))
            yield connector

    def post(self, body, headers=None, path="/"):
        return ask(self.port, "POST", path, body.encode(), headers or {})[0]

    def twilio(self, form, signature=TWILIO_SIGNATURE, path=TWILIO_PATH):
        return self.post(urlencode(form), FORM | {"x-twilio-signature": signature}, path)

    def adyen(self, *items):
        return self.post(json.dumps({"live": "false", "notificationItems": [{"NotificationRequestItem": item} for item in items]}))

    def total(self):
        return (self.berth.state("counter", self.flow) or {}).get("value")

    def test_the_example_of_twilio_counts_once(self):
        with self.listening(self.of_manual("twilio", TWILIO_AUTH_TOKEN=TWILIO_KEY)):
            wrong = [self.twilio(TWILIO_FORM | {"Digits": "1"}), self.twilio(TWILIO_FORM, path="/"), self.twilio(TWILIO_FORM, "")]
            self.assertEqual((wrong, self.total()), ([401] * 3, None))
            self.assertEqual((self.twilio(TWILIO_FORM), self.twilio(sorted(TWILIO_FORM.items())), self.total()), (204, 204, 1))

    def test_the_example_of_adyen_counts_once(self):
        with self.listening(self.of_manual("adyen", ADYEN_HMAC_KEY=ADYEN_KEY)):
            altered = ADYEN_ITEM | {"amount": {"value": 1, "currency": "EUR"}}
            wrong = [self.adyen(altered), self.adyen(ADYEN_ITEM | {"additionalData": {}}), self.adyen(ADYEN_ITEM, altered), self.adyen()]
            self.assertEqual((wrong, self.total()), ([401, 401, 400, 400], None))
            self.assertEqual((self.adyen(ADYEN_ITEM), self.adyen(ADYEN_ITEM | {"eventDate": "later"}), self.total()), (204, 204, 1130))

    @full_only
    def test_the_library_of_twilio_signs(self):
        need("twilio==9.14.1")
        from twilio.request_validator import RequestValidator

        form = {"From": "+1", "Body": "Grüße & 100% = 🙂\n", "FromCity": "", "a": "b"}
        signature = RequestValidator(TWILIO_KEY).compute_signature("https://example.com/sms?to=a%20b", form)
        with self.listening(self.of_manual("twilio", TWILIO_AUTH_TOKEN=TWILIO_KEY)):
            self.assertEqual((self.twilio(form, signature, "/sms?to=a%20b"), self.total()), (204, 1))

    @full_only
    def test_the_library_of_adyen_signs(self):
        need("Adyen==16.1.0")
        from Adyen.util import generate_notification_sig

        item = ADYEN_ITEM | {"merchantReference": 'a:b\\c/"ü"', "originalReference": "17"}
        item["additionalData"] = {"hmacSignature": generate_notification_sig(item, ADYEN_KEY).decode()}
        with self.listening(self.of_manual("adyen", ADYEN_HMAC_KEY=ADYEN_KEY)):
            self.assertEqual((self.adyen(item), self.total()), (204, 1130))

    def test_a_retry_with_a_new_signed_time_counts_once(self):
        described = 'algorithm = "sha512", encoding = "hex", key_encoding = "base64", header = "sig", prefix = "v0="'
        settings = f'hmac = {{ {described}, signed = "{{header:time}}.{{body}}" }}, id = "content"'
        with self.listening(self.of_settings(settings, "b2xk\nbmV3")):
            for key, time, body in ((b"old", "1", '{"by":1}'), (b"new", "2", '{"by":1}'), (b"new", "2", '{"by":2}')):
                signature = "v0=" + hmac.digest(key, f"{time}.{body}".encode(), "sha512").hex()
                self.assertEqual([self.post(body, {"sig": signature, "time": sent}) for sent in ("0", time)], [401, 204])
            self.assertEqual(self.total(), 3)

    def test_a_password_follows_the_challenge(self):
        url, passwords = f"http://{HOST}:{self.port}/", urllib.request.HTTPPasswordMgrWithDefaultRealm()
        passwords.add_password(None, url, "shop", PASSWORD)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPBasicAuthHandler(passwords))
        with self.listening(self.of_settings('signature = "basic", id = "{/id}"', f"shop:{PASSWORD}")) as connector:
            for body in (b"id=a&by=1", b"by=1&id=a", b'{"id":"b","by":2}'):
                opener.open(url, body).close()
            for user, body, status in (("other", '{"id":"c","by":4}', 401), ("shop", '{"by":4}', 400)):
                credentials = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
                self.assertEqual(self.post(body, {"authorization": f"Basic {credentials}"}), status)
            self.assertEqual((self.total(), connector.metric("berth_connect_refusals_total", flow=self.flow)), (3, 2))

    def test_wrong_settings_are_named(self):
        described = 'hmac = {{ algorithm = "sha1", encoding = "hex", {} }}'.format
        for settings, said in (
            (described('signed = "{body}"'), "`header` or `field`"),
            (described('header = "a", signed = "{path}"'), "any body would pass"),
            (described('header = "a", signed = "{url}"'), "the placeholders are"),
            (described('field = "a", signed = "{body}"'), "JSON Pointer"),
            (described('header = "a", signed = "{body}", key_encoding = "hex"') + ', id = "content"', "hexadecimal"),
            (described('header = "a", signed = "{body}"') + ', signature = "basic"', "only one"),
            ('signature = "basic"', "what tells two events apart"),
            ('signature = "basic", id = "content"', "USER:PASSWORD"),
            ('signature = "basic", id = "id"', "the same for all"),
            ('signature = "stripe", id = "{/id}"', "is only for"),
        ):
            refusal = self.of_settings(settings, "user:hunter2").refusal()
            self.assertIn(said, refusal)
            self.assertNotIn("hunter2", refusal)
