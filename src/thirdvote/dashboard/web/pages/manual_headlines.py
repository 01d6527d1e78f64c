"""Recognize a headline of Status or of an alert in a query, whatever names it contains.

The words of a headline rank badly: "pve2 is offline" has the same words as the sections about other
failures, and the wrong procedure can stop the surviving node. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from itertools import chain, groupby
from typing import NamedTuple

from thirdvote.dashboard.web.pages.manual_words import SYNONYMS, WORD_RE, extract_keywords
from thirdvote.explain.advice import manual

# The parts of an example that vary: a duration, and any names and numbers. Further clauses can be
# inserted at its punctuation.
_GAP_RE = re.compile(r"\b\d+ \w{1,3}\b|\w*\d\w*(?: and \w*\d)?|[,;:]")

# The title of an alert starts with the cluster's name, which can be any word.
_CLUSTER_PREFIX_RE = re.compile(r"^(?:\[thirdvote\] )?\S+: ")

# The verbs agree with the number of nodes.
_SINGULARS = {"are": "is", "were": "was", "have": "has", "keep": "keeps"}

# These say which node is meant, as a name does.
_NODE_WORDS = frozenset({"node", "one", "other", "first", "second", "proxmox"})

_MANUAL_WORDS = {word: ours.split()[-1] for theirs, ours in SYNONYMS for word in theirs.split()}

# These name the arbitrator, or its usual hosts. "ds" starts the names of Synology's models.
_ARBITRATOR_WORDS = frozenset(
    {"arbitrator", "thirdvote", "dashboard", "nas", "vps", "pi", "raspberry", "raspberrypi", "ds"}
)

# The number of a model or a host, as in "DS220j" and "pve2".
_NUMBER_RE = re.compile(r"\d.*")
# A name such as "pi2" or "nas2" is more likely one of the nodes than the arbitrator's host.
_NUMBERED_HOST_RE = re.compile(r"[^\W\d]\d\d?\b")


class Match(NamedTuple):
    """The paths of the sections that come first, and the words to search the others with."""

    paths: Sequence[str]
    text: str


class HeadlineMatcher:
    """Compares queries with the examples of `manual_examples.list_headlines`."""

    def __init__(
        self, headlines: Iterable[tuple[str, Sequence[str]]], vocabulary: Collection[str]
    ) -> None:
        self._vocabulary = vocabulary
        # Several situations can have the same headline. Each adds its list of paths.
        self._by_phrases: dict[tuple[str, ...], list[Sequence[str]]] = {}
        self._by_gist: dict[tuple[str, ...], list[Sequence[str]]] = {}
        for headline, paths in headlines:
            phrases = tuple(map(_normalize, filter(WORD_RE.search, _GAP_RE.split(headline))))
            self._by_phrases.setdefault(phrases, []).append(paths)
            # People often type only the bad news, which comes before the semicolon.
            for text in (headline, headline.partition(";")[0]):
                self._by_gist.setdefault(self._extract_gist(text), []).append(paths)

    def match(self, query: str) -> Match | None:
        """Return the advice for a query that quotes a headline, or says the same in few words."""
        text = _normalize(query)
        spans = {phrases: span for phrases in self._by_phrases if (span := _find(phrases, text))}
        if spans:
            # The worst news comes first. Of the headlines that start there, the longest wins.
            phrases = min(spans, key=lambda phrases: (spans[phrases][0], -sum(map(len, phrases))))
            # The names are dropped, because a node may be called "backup" or "docker".
            words = "node".join(["", *phrases]) + text[spans[phrases][1] :]
            return Match(_merge(self._by_phrases[phrases]), words)
        if paths := self._advise_on_outage(query):
            return Match(paths, query)
        for wording in (query, _CLUSTER_PREFIX_RE.sub("", query)):
            if advice := self._by_gist.get(self._extract_gist(wording)):
                return Match(_merge(advice), query)
        return None

    def _advise_on_outage(self, query: str) -> list[str]:
        """Return the sections for "... is down", unless its subject is clearly one node."""
        stems = (_NUMBER_RE.sub("", word) for word in extract_keywords(query))
        words = [_MANUAL_WORDS.get(stem, stem) for stem in stems if stem]
        # An alert's title, which starts with the cluster's name, is about the cluster's nodes.
        if words[-1:] != ["down"] or _CLUSTER_PREFIX_RE.match(query):
            return []
        subject = {"node" if word in ("nodes", "servers") else word for word in words[:-1]}
        if subject == {"both", "node"}:
            return [manual.START_ORDER.path]
        if subject and subject <= _ARBITRATOR_WORDS and not _NUMBERED_HOST_RE.search(query):
            return [manual.ARBITRATOR_DOWN.path]
        if self._extract_gist(query) == ("node", "down") and subject.isdisjoint(_NODE_WORDS):
            # An unknown name is more likely a node's, but it may be that of the arbitrator's host.
            return [manual.FAILED_NODE.path, manual.ARBITRATOR_DOWN.path]
        return []

    def _extract_gist(self, text: str) -> tuple[str, ...]:
        """Return the keywords in the manual's terms, with one "node" for each run of names."""
        return tuple(word for word, _ in groupby(map(self._translate, extract_keywords(text))))

    def _translate(self, word: str) -> str:
        is_name = not word.isalpha() or word not in self._vocabulary
        return "node" if is_name or word in _NODE_WORDS else _MANUAL_WORDS.get(word, word)


def join_headlines(headlines: Iterable[tuple[str, Sequence[str]]], path: str) -> str:
    """Return the headlines whose advice starts at a section, without their names."""
    texts = (_GAP_RE.sub("", headline) for headline, paths in headlines if path in paths[:1])
    return " ".join(dict.fromkeys(texts))


def _normalize(text: str) -> str:
    """Return the words with a space around each, so that a phrase matches only whole words."""
    words = (_SINGULARS.get(word, word) for word in WORD_RE.findall(text.lower()))
    return "".join(f" {word} " for word in words)


def _find(phrases: Sequence[str], text: str) -> tuple[int, int] | None:
    """Return where the phrases start and end, if the text has all of them in this order."""
    end = 0
    for phrase in phrases:
        start = text.find(phrase, end)
        if start < 0:
            return None
        end = start + len(phrase)
    return text.find(phrases[0]), end


def _merge(advice: Sequence[Sequence[str]]) -> list[str]:
    """Return the first section of each situation, and then the sections of the later steps."""
    return list(dict.fromkeys(chain(*(paths[:1] for paths in advice), *advice)))
