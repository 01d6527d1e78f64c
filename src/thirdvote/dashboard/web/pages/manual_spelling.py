"""Correct the words of a query that differ by one letter from a word of the manual."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from string import ascii_lowercase

from thirdvote.dashboard.web.pages.manual_words import KNOWN_WORDS, extract_terms

# A shorter word is one letter away from too many others.
MIN_WORD_CHARS = 4

# Changing or removing a letter of a shorter word often gives an unrelated one, such as "said" for
# "raid". Such a word is corrected only if it lacks a letter, or has two of them swapped.
MIN_CHANGED_WORD_CHARS = 6

# The manual has no longer words, and each letter adds about 50 variants to look up.
MAX_WORD_CHARS = 24

# A typed question has fewer unknown words. The limit bounds the time for a pasted text.
MAX_CORRECTED_WORDS = 8

# Words with a digit or an apostrophe, such as "pve2" and "hasn't", are left as they are.
_WORD_RE = re.compile(
    rf"(?<![^\W_])[a-z]{{{MIN_WORD_CHARS - 1},{MAX_WORD_CHARS}}}"
    r"(?![^\W_]|['\N{RIGHT SINGLE QUOTATION MARK}]t)"
)


class Vocabulary:
    def __init__(self, texts: Iterable[str]) -> None:
        self._counts = Counter(KNOWN_WORDS)
        for text in texts:
            self._counts.update(_WORD_RE.findall(text.lower()))
        self._terms = {term for word in self._counts for term in extract_terms(word)}

    def correct(self, text: str) -> str:
        """Return the text in lower case, with the likeliest word in place of each unknown one."""
        text = text.lower()
        unknown = [word for word in dict.fromkeys(_WORD_RE.findall(text)) if self._is_unknown(word)]
        corrections = {word: self._guess(word) for word in unknown[:MAX_CORRECTED_WORDS]}
        return _WORD_RE.sub(lambda match: corrections.get(match[0], match[0]), text)

    def _is_unknown(self, word: str) -> bool:
        return len(word) >= MIN_WORD_CHARS and not self._terms.issuperset(extract_terms(word))

    def _guess(self, word: str) -> str:
        candidates = [variant for variant in _list_variants(word) if variant in self._counts]
        if len(word) < MIN_CHANGED_WORD_CHARS:
            candidates = [variant for variant in candidates if Counter(word) <= Counter(variant)]
        return max(candidates, key=self._counts.__getitem__, default=word)


def _list_variants(word: str) -> Iterator[str]:
    """Yield the word with one letter removed, swapped with the next, added or changed."""
    for position in range(len(word) + 1):
        head = word[:position]
        tail = word[position:]
        yield head + tail[1:]
        yield head + tail[1:2] + tail[:1] + tail[2:]
        for letter in ascii_lowercase:
            yield head + letter + tail
            yield head + letter + tail[1:]
