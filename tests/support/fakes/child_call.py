"""A fake of `child_process.call_in_subprocess`."""

from importlib import import_module


def fake_call_in_subprocess(target, *arguments, timeout_s):
    """Call the function `target`, given as "MODULE:NAME", in the current process."""
    module, _, name = target.partition(":")
    return getattr(import_module(module), name)(*arguments)
