"""Notifications: one message when a problem lasts, and one when it is resolved.

`service.py` runs in the dashboard. It feeds the current problems to `rules.py`, which decides when
to notify, has `messages.py` write the text, and queues it in `outbox.py`. A short-lived process,
`delivery.py`, then sends it to the URLs from `targets.py`.
"""
