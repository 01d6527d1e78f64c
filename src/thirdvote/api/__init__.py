"""The models and operations of the HTTP API. The control socket shares the models.

A model is a dataclass that mirrors a JSON object. The classes that `shapes` exports are public. The
other modules are private.
"""
