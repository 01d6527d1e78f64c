"""Adapt the commands of advice to this deployment, for pages and notifications."""

from dataclasses import replace

from thirdvote.common.system.deployment import DEFAULT_CONTAINER_NAME, format_host_command
from thirdvote.explain.steps import Steps


def adapt_commands(steps: Steps) -> Steps:
    """Return the steps with the arbitrator's commands as they are typed on its host."""
    # The steps may be read after this container was replaced, so use the default name.
    return tuple(
        replace(step, command=format_host_command(step.command, DEFAULT_CONTAINER_NAME))
        if step.command and not step.host
        else step
        for step in steps
    )
