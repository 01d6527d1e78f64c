"""Shrink a failing scenario by removing the actions that the failure does not need."""

from dataclasses import replace


def shrink(scenario, fails):
    """Remove ever smaller chunks of actions for as long as `fails(scenario)` holds."""
    size = max(1, len(scenario.actions) // 2)
    while True:
        shorter = _remove_one_chunk(scenario, size, fails)
        if shorter is not None:
            scenario = shorter
        elif size == 1:
            return scenario
        else:
            size //= 2


def _remove_one_chunk(scenario, size, fails):
    for start in range(0, len(scenario.actions), size):
        candidate = replace(
            scenario, actions=scenario.actions[:start] + scenario.actions[start + size :]
        )
        if fails(candidate):
            return candidate
    return None
