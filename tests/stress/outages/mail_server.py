"""Print each incoming mail as a line of JSON: `python -m tests.stress.outages.mail_server PORT`."""

import json
import signal
import sys

from tests.support.fakes.notification_servers import FakeSmtpServer


class PrintedMails(FakeSmtpServer):
    """A fake mail server that prints messages instead of storing them."""

    def on_message(self, message):
        print(
            json.dumps({name: text for name, text in message.items() if name != "mail"}), flush=True
        )


if __name__ == "__main__":
    with PrintedMails(("", int(sys.argv[1]))):
        signal.pause()
