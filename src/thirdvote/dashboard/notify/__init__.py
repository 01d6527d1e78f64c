"""Notifications: one message when a problem lasts, and one when it is resolved.

`service.py` runs in the dashboard. It asks `alerting` what to tell, and stores the messages in
`queue`. When one is due, `delivery_scheduler.py` has `delivery_starter.py` start a short-lived
process, `delivery.py`. That process asks `queue/delivery_rule.py` which message is next, and sends
it through `transport` to the addresses from `targets`.
"""
