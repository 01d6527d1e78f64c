"""Notifications: one message when a problem lasts, and one when it is resolved.

`service.py` runs in the dashboard. It finds the current problems with `alerts.py`, asks `rules.py`
when to notify, has `messages.py` write the text, and queues it in `outbox.py`. `dispatcher.py` then
starts a short-lived process, `delivery.py`, which sends the message through `apprise_client.py` to
the URLs from `targets.py`. `missed.py` finds incidents in the history that were never reported.

`attempts.py` decides which message is sent next, when, and whether as the headline from `forms.py`.
The table in `failures.py` gives each cause its retry policy and hint.
"""
