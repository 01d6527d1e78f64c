"""Assertions about the error messages for rejected input."""

# Enough for a message that quotes 2,000 bytes of input, each as an escape sequence.
MAX_MESSAGE_CHARACTERS = 10_000


def check_error(error):
    """Assert that an error has a hint, a bounded length and no control characters."""
    assert error.hint
    assert error.with_hint.isprintable()
    check_length(error.with_hint)


def check_length(text):
    """Assert that an error message is neither empty nor too long."""
    assert 0 < len(text) < MAX_MESSAGE_CHARACTERS, "a refusal is too long, or says nothing"
