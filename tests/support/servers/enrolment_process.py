"""The real enrolment server without an arbitrator, in a subprocess or in a thread."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from tests.support.ports import free_port
from thirdvote.certificates import server_certificates
from thirdvote.common.children.child_process import EventReporter, encode_settings
from thirdvote.common.children.enrolment_settings import EnrolmentSettings
from thirdvote.control_client import ControlClient
from thirdvote.core.settings import OFF
from thirdvote.enrolment.context import EnrolmentContext
from thirdvote.enrolment.process import EnrolmentServer, create_services

# The enrolment process lowers its own priority, so it is slow on a busy machine.
WAIT_TIMEOUT_S = 60.0


class EnrolmentHandle:
    """A handle on an enrolment server: its settings, its control socket and its events."""

    def __init__(self, directory, **settings):
        self.data = directory / "data"
        self.port = free_port()
        server_certificates.ensure(self.data)
        self.settings = replace(
            EnrolmentSettings(
                str(self.data), enroll_ssh=f"127.0.0.1:{self.port}", enroll_https=OFF
            ),
            **settings,
        )
        self._events_changed = threading.Condition()
        self._events: list[dict[str, Any]] = []

    def on_event_line(self, line):
        with self._events_changed:
            self._events.append(json.loads(line))
            self._events_changed.notify_all()

    def wait_until_listening(self):
        self.wait_for("ssh listens on" if self.settings.enroll_ssh != OFF else "https listens on")

    def texts(self):
        with self._events_changed:
            return [event["text"] for event in self._events]

    def wait_for(self, text):
        """Wait for an event whose text contains `text`, and return the first one."""

        def find_event():
            return next((event for event in self._events if text in event["text"]), None)

        with self._events_changed:
            event = self._events_changed.wait_for(find_event, WAIT_TIMEOUT_S)
            assert event is not None, f"no {text!r} in {self._events}"
            return event

    def ask(self, command, **request):
        """Send a command to the control socket, and return the response."""
        with ControlClient(self.data / "enroll.sock", WAIT_TIMEOUT_S) as client:
            return client.request({"command": command, **request})

    def open(self, **request):
        """Open an enrolment window, and return its password."""
        return str(self.ask("open", **request)["password"])

    def windows(self):
        return self.ask("status")["status"]["ssh"]["windows"]


class EnrolmentProcess(EnrolmentHandle):
    """An enrolment server in a subprocess, which exits when its stdin is closed."""

    def __init__(self, directory, **settings):
        super().__init__(directory, **settings)
        self._process = subprocess.Popen(
            [sys.executable, "-m", "thirdvote.enrolment"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._process.stdin is not None
        self._process.stdin.write(encode_settings(self.settings))
        self._process.stdin.flush()
        self._reader = threading.Thread(target=self._read_events)
        self._reader.start()

    @property
    def pid(self):
        return self._process.pid

    def _read_events(self):
        assert self._process.stdout is not None
        for line in self._process.stdout:
            if line.strip():  # Empty lines are heartbeats.
                self.on_event_line(line)

    def stop(self):
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        try:
            return self._process.wait(WAIT_TIMEOUT_S)
        finally:
            self._process.kill()
            self._process.wait()
            self._reader.join(WAIT_TIMEOUT_S)
            self._process.stdout.close()


@contextmanager
def enrolment_process(directory, **settings):
    """Run an `EnrolmentProcess` for the duration of the context."""
    process = EnrolmentProcess(directory, **settings)
    try:
        process.wait_until_listening()
        yield process
    finally:
        process.stop()


class _LoopWithoutSignals(asyncio.SelectorEventLoop):
    def add_signal_handler(self, *_):
        """Do nothing, because only the main thread can handle signals."""


@contextmanager
def enrolment_thread(directory, **settings):
    """Run an enrolment server in a thread, which saves the second that a process needs to start."""
    enrolment = EnrolmentHandle(directory, **settings)
    stop_requested = threading.Event()
    context = EnrolmentContext(
        enrolment.settings, EventReporter("enrolment", enrolment.on_event_line, time.monotonic)
    )

    def run():
        with asyncio.Runner(loop_factory=_LoopWithoutSignals) as runner:
            runner.run(EnrolmentServer(context, create_services(context)).run(stop_requested.wait))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        enrolment.wait_until_listening()
        yield enrolment
    finally:
        stop_requested.set()
        thread.join()
