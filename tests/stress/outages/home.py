"""A lab machine that receives the arbitrator's mail and MQTT messages."""

import json
import sys
from pathlib import Path

from tests.e2e.lab.machine import Machine
from tests.support.servers.mosquitto import MOSQUITTO, READ_RETAINED_COMMAND

ROOT = Path(__file__).parents[3]
NUMBER = 101
MAIL_PORT = 2525
MQTT_PORT = 1883


class Home(Machine):
    """Runs a fake mail server and a real Mosquitto broker."""

    def __init__(self, switch, directory):
        super().__init__(switch, "home", NUMBER, directory)

    def power_on(self):
        super().power_on()
        configuration = self.folder / "mosquitto.conf"
        configuration.write_text(
            f"user root\nlistener {MQTT_PORT}\nallow_anonymous true\n", encoding="utf-8"
        )
        self.start("mosquitto", MOSQUITTO, "-c", configuration)
        start_module(self, "tests.stress.outages.mail_server", MAIL_PORT)

    @property
    def options(self):
        """The arbitrator options that send notifications to this machine."""
        mail = (
            f"mailto://{self.address}:{MAIL_PORT}?from=arbitrator@example.org&"
            "to=admin@example.org&format=text"
        )
        return ("--notify", mail, "--mqtt", f"mqtt://{self.address}:{MQTT_PORT}")

    def mails(self):
        """Return the subject and text of each mail, oldest first."""
        lines = (
            (self.logs / "tests.stress.outages.mail_server.log")
            .read_text(encoding="utf-8")
            .splitlines()
        )
        return [json.loads(line) for line in lines]

    def entities(self):
        """Return what Home Assistant would show: states by device and entity, None if unknown."""
        lines = self.run(*READ_RETAINED_COMMAND, "-p", MQTT_PORT, "-t", "#", check=False)
        retained = {
            topic: payload
            for topic, _, payload in (line.partition(" ") for line in lines.splitlines())
        }
        devices: dict[str, dict[str, str | None]] = {}
        for discovery in [
            json.loads(payload) for topic, payload in retained.items() if topic.endswith("/config")
        ]:
            states = devices.setdefault(discovery["device"]["name"], {})
            states[discovery["name"]] = _state(discovery, retained)
        return devices


def _state(discovery, retained):
    if retained.get(discovery.get("availability_topic", ""), "online") != "online":
        return "unavailable"
    value = retained.get(discovery["state_topic"])
    if value is None or not value.startswith("{"):
        return value
    key = discovery["value_template"].split("'")[1]
    return json.loads(value).get(key)


def start_module(machine, module, *arguments):
    """Run a Python module on a machine, logging to a file that is named after it."""
    return machine.start(
        module, "env", f"PYTHONPATH={ROOT}:{ROOT / 'src'}", sys.executable, "-m", module, *arguments
    )
