"""Sample items of notifications: a short one, and one that is too long for some services."""

from thirdvote.dashboard.notify.alerting.messages import MessageItem

# A strict fake server accepts bodies up to this length. `LONG_PROBLEM_ITEM` exceeds it.
MAX_ACCEPTED_LENGTH = 1024
ADVICE = "What to do: start pve2"
LONG_PROBLEM_ITEM = MessageItem(
    cluster="büro",
    is_urgent=True,
    is_well=False,
    title="büro: no quorum",
    lines=("x" * 1500, ADVICE),
)
HEALTHY_ITEM = MessageItem(
    cluster="office", is_urgent=True, is_well=True, title="office is healthy again"
)
