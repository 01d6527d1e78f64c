"""Publish the state of the clusters to Home Assistant over MQTT."""
