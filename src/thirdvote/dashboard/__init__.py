"""The dashboard: web UI, API, metrics, notifications and MQTT.

It runs in a child process of the arbitrator, and talks to the arbitrator over its control socket,
so that a slow or crashed dashboard does not hold up votes.
"""
