"""A fake network for apprise, so that a test can use the addresses of real services."""

import io

from requests import Response


class FakeInternet:
    """Takes the place of the network. `respond` returns a request's status, headers and body."""

    def __init__(self):
        self.requests = []
        self.respond = lambda request: (200, {}, "{}")

    def send(self, adapter, request, **options):
        self.requests.append(request)
        response = Response()
        response.status_code, headers, body = self.respond(request)
        response.headers.update(headers)
        response.raw = io.BytesIO(body.encode())
        response.url = request.url
        response.request = request
        return response
