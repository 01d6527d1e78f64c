"""Call Corosync's C libraries with a timeout.

Corosync's main loop usually answers a call within a fraction of a millisecond. But while Corosync
is busy or stopped (SIGSTOP), the C functions block indefinitely. Each connection therefore makes
its calls in a worker thread, and the caller waits only until a timeout. A call that has timed out
keeps the thread busy, so further calls fail at once until Corosync has answered it.

Events are fetched with `dispatch`, which does not block.
"""

from __future__ import annotations

import ctypes
import re
import threading
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from enum import IntEnum
from pathlib import Path
from queue import SimpleQueue
from typing import Any, TypeVar

from thirdvote.core.portable.quoting import format_command
from thirdvote.errors import ThirdvoteError, UserError

# A running Corosync accepts a connection within a millisecond. The timeout can be generous, because
# the daemon has nothing else to do until then.
CONNECT_TIMEOUT_S = 5.0

DISPATCH_ALL = 2
Handle = ctypes.c_uint64

# The argument types of C functions, by name. All of the functions return a `cs_error_t`.
Prototypes = Mapping[str, tuple[Any, ...]]

_T = TypeVar("_T")


class CsError(IntEnum):
    """The values of `cs_error_t`, named as in corotypes.h without the prefix CS_ERR_."""

    OK = 1
    LIBRARY = 2
    VERSION = 3
    INIT = 4
    TIMEOUT = 5
    TRY_AGAIN = 6
    INVALID_PARAM = 7
    NO_MEMORY = 8
    BAD_HANDLE = 9
    BUSY = 10
    ACCESS = 11
    NOT_EXIST = 12
    NAME_TOO_LONG = 13
    EXIST = 14
    NO_SPACE = 15
    INTERRUPT = 16
    NAME_NOT_FOUND = 17
    NO_RESOURCES = 18
    NOT_SUPPORTED = 19
    BAD_OPERATION = 20
    FAILED_OPERATION = 21
    MESSAGE_ERROR = 22
    QUEUE_FULL = 23
    QUEUE_NOT_AVAILABLE = 24
    BAD_FLAGS = 25
    TOO_BIG = 26
    NO_SECTIONS = 27
    CONTEXT_NOT_FOUND = 28
    TOO_MANY_GROUPS = 30
    SECURITY = 100

    @classmethod
    def _missing_(cls, value: object) -> CsError:
        """Treat an unknown code, such as one from a newer Corosync, as a general failure."""
        return cls.LIBRARY


_ERROR_TEXTS = {
    CsError.LIBRARY: "there is no connection to Corosync",
    CsError.BAD_HANDLE: "the connection to Corosync is closed",
    CsError.TIMEOUT: "Corosync does not answer",
    CsError.TRY_AGAIN: "Corosync is busy",
    CsError.ACCESS: "Corosync does not allow it",
    CsError.NO_RESOURCES: "Corosync has too many connections",
}


class CorosyncError(ThirdvoteError):
    """A call to one of Corosync's C functions failed or timed out."""

    def __init__(self, code: CsError, function_name: str) -> None:
        message = f"{function_name}: CS_ERR_{code.name}"
        if code in _ERROR_TEXTS:
            message += f" ({_ERROR_TEXTS[code]})"
        super().__init__(message)
        self.code = code

    @property
    def is_connection_lost(self) -> bool:
        """Whether further calls on this connection will fail. A new connection may work."""
        return self.code in (CsError.LIBRARY, CsError.BAD_HANDLE)

    @property
    def is_transient(self) -> bool:
        """Whether the same call may succeed a moment later."""
        return self.code in (CsError.TIMEOUT, CsError.TRY_AGAIN, CsError.BUSY, CsError.QUEUE_FULL)


def check_status(code: int, function_name: str) -> None:
    """Raise `CorosyncError` unless `code` is CS_OK."""
    if code != CsError.OK:
        raise CorosyncError(CsError(code), function_name)


def load_library(soname: str, package: str, service: str, prototypes: Prototypes) -> ctypes.CDLL:
    """Load the library of a Corosync service, and declare its functions.

    `soname` includes the ABI version, because the structures may differ in another version.

    Raises:
        UserError: If the library is not installed. The hint names the Debian `package`.
    """
    try:
        library = ctypes.CDLL(soname)
    except OSError as error:
        raise UserError(
            f"cannot load Corosync's {soname}: {error}",
            f"install it: {format_command('apt-get', 'install', package)}",
        ) from None
    common_prototypes = {
        f"{service}_finalize": (Handle,),
        f"{service}_fd_get": (Handle, ctypes.POINTER(ctypes.c_int)),
        f"{service}_dispatch": (Handle, ctypes.c_int),
    }
    for name, argument_types in {**common_prototypes, **prototypes}.items():
        function = getattr(library, name)
        function.argtypes = argument_types
        function.restype = ctypes.c_int
    return library


_DELETED_LIBRARY_RE = re.compile(
    r"/lib(votequorum|cmap|cpg|corosync_common|qb)\.so\S* \(deleted\)$", re.MULTILINE
)


def has_old_libraries() -> bool:
    """Return whether an update has replaced one of the Corosync libraries that are loaded.

    An old library fails on messages that it does not know, which costs the node its vote for a few
    seconds.
    """
    memory_map = Path("/proc/self/maps").read_text(encoding="utf-8", errors="replace")
    return _DELETED_LIBRARY_RE.search(memory_map) is not None


class CorosyncConnection:
    """A connection to one of Corosync's services. Use it from a single thread.

    The constructor, `fd` and all calls may raise `CorosyncError`.

    Args:
        service: The prefix of the C functions, such as "cmap".
        initialize_args: Passed to `<service>_initialize`, after the pointer to the handle.
    """

    def __init__(
        self, service: str, library: ctypes.CDLL, call_timeout_s: float, *initialize_args: Any
    ) -> None:
        self._service = service
        self._library = library
        self._call_timeout_s = call_timeout_s
        self._handle: ctypes.c_uint64 | None = None
        self._is_closed = False
        self._is_lost = False
        self._deferred_handlers: deque[Callable[[], None]] = deque()

        # Jobs for the worker thread, each with the future for its result. None stops the thread.
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._last_future: Future[Any] | None = None
        self._thread = start_thread(self._run_worker, f"corosync {service}")
        try:
            self._submit_and_wait(
                f"{service}_initialize", lambda: self._connect(*initialize_args), CONNECT_TIMEOUT_S
            )
        except BaseException:
            self.close()
            raise

    @property
    def fd(self) -> int:
        """A descriptor that is readable when there are events, or when Corosync has exited."""
        fd = ctypes.c_int()
        self._call_nonblocking(f"{self._service}_fd_get", ctypes.byref(fd))
        return fd.value

    def dispatch(self) -> None:
        """Handle the events that Corosync has sent so far, without blocking.

        A lost connection is noticed here first. Earlier events are handled before the error is
        raised.
        """
        try:
            self._call_nonblocking(f"{self._service}_dispatch", DISPATCH_ALL)
        except CorosyncError as error:
            self._is_lost = error.is_connection_lost
            raise
        finally:
            while self._deferred_handlers:
                handler = self._deferred_handlers.popleft()
                handler()

    def call(self, name: str, *args: Any) -> int:
        """Call a C function with the handle and `args`, and return its status code.

        Raises:
            CorosyncError: If the call times out, or the connection is closed or lost.
        """
        return self.run_in_worker(name, lambda: self.bind(name)(*args))

    def check_call(self, name: str, *args: Any) -> None:
        """Like `call`, but raise `CorosyncError` for any status code except CS_OK."""
        check_status(self.call(name, *args), name)

    def call_once(self, name: str, *args: Any) -> None:
        """Like `check_call`, for a function that Corosync accepts only once per connection."""
        code = self.call(name, *args)
        # EXIST means that an earlier call timed out, but succeeded after all.
        if code != CsError.EXIST:
            check_status(code, name)

    def run_in_worker(self, name: str, job: Callable[[], _T]) -> _T:
        """Run a job, which may make several calls, under one timeout. `name` appears in errors."""
        self._require_handle(name)
        if self._is_lost:
            raise CorosyncError(CsError.LIBRARY, name)
        return self._submit_and_wait(name, job, self._call_timeout_s)

    def bind(self, name: str) -> Callable[..., int]:
        """Return a C function bound to the handle. It may block, so use it in `run_in_worker`."""
        c_function = getattr(self._library, name)
        return lambda *args: int(c_function(self._handle, *args))

    def close(self) -> None:
        """Close the connection. Remove `fd` from the event loop first.

        If a call is stuck, the worker thread closes the connection once Corosync has answered.
        """
        if self._is_closed:
            return
        self._is_closed = True
        self._deferred_handlers.clear()
        self._jobs.put(None)
        self._thread.join(self._call_timeout_s)

    def _defer(self, handler: Callable[[], None]) -> None:
        """Run a handler after the C callback has returned, so that its exceptions avoid C."""
        self._deferred_handlers.append(handler)

    def _require_handle(self, name: str) -> ctypes.c_uint64:
        if self._is_closed or self._handle is None:
            raise CorosyncError(CsError.BAD_HANDLE, name)
        return self._handle

    def _call_nonblocking(self, name: str, *args: Any) -> None:
        """Call a C function that does not wait for Corosync, in the caller's thread."""
        c_function = getattr(self._library, name)
        check_status(c_function(self._require_handle(name), *args), name)

    def _submit_and_wait(self, name: str, job: Callable[[], _T], timeout_s: float) -> _T:
        # The worker may still be stuck in a call that has timed out.
        if self._last_future is not None and not self._last_future.done():
            raise CorosyncError(CsError.TIMEOUT, name)
        future: Future[_T] = Future()
        self._last_future = future
        self._jobs.put((job, future))
        try:
            return future.result(timeout_s)
        except TimeoutError:
            raise CorosyncError(CsError.TIMEOUT, name) from None

    def _connect(self, *args: Any) -> None:
        name = f"{self._service}_initialize"
        handle = Handle()
        check_status(getattr(self._library, name)(ctypes.byref(handle), *args), name)
        self._handle = handle

    def _run_worker(self) -> None:
        while (item := self._jobs.get()) is not None:
            job, future = item
            try:
                future.set_result(job())
            except BaseException as error:
                future.set_exception(error)
        # Closing in this thread ensures that no call is in progress.
        if self._handle is not None:
            getattr(self._library, f"{self._service}_finalize")(self._handle)


def start_thread(target: Callable[[], None], name: str) -> threading.Thread:
    """Start a daemon thread, so that a stuck call cannot keep the process from exiting."""
    thread = threading.Thread(target=target, name=name, daemon=True)
    thread.start()
    return thread
