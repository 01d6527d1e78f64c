"""Run thirdvote's command line in the test's process."""

from thirdvote.cli.main import main


def run_thirdvote(*arguments):
    """Run a command in this process, and return its exit code. No arbitrator is ever started."""
    return main([str(argument) for argument in arguments], lambda settings, reload: None)
