"""Builds that several test files need, made once for each run of pytest."""

import fcntl
import os
import shutil


def build_once(tmp_path_factory, name, build):
    """Return a directory that `build(directory)` has filled. Callers must not modify it.

    The first xdist worker that asks for `name` builds it, and any others wait.
    """
    run_directory = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        run_directory = run_directory.parent
    directory = run_directory / f"shared-{name}"
    stamp = directory / "complete"
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            # Another worker's attempt may have failed.
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            build(directory)
            stamp.touch()
    return directory
