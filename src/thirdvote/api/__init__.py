"""The public models and operations of the HTTP API. The control socket shares the models.

A model (or *shape*) is a frozen dataclass that mirrors a JSON object. The names in this package are
a stable interface.
"""
