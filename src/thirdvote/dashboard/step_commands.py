"""Adapt the commands of advice to this deployment, for the pages."""

from dataclasses import replace

from thirdvote.common.system.deployment import format_host_command, get_public_container_name
from thirdvote.explain.advice.steps import Steps


def adapt_commands(steps: Steps) -> Steps:
    """Return the steps with the arbitrator's commands as they are typed on its host."""
    return tuple(
        replace(step, command=format_host_command(step.command, get_public_container_name()))
        if step.command and not step.host
        else step
        for step in steps
    )
