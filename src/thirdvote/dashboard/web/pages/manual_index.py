"""Rank the sections of the manual for a query, and choose an excerpt of each.

The ranking is BM25: a word counts more the rarer it is, and repeating it adds less and less. A
section also scores for its headings, for the labels of links to it, and for its best passage, so
that one row of a long table can win. Words that the manual lacks, such as the names and addresses
in a pasted message, have no effect unless they are one letter away from a word that it has.
"""

from __future__ import annotations

import math
import re
import sys
from array import array
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product
from operator import itemgetter
from textwrap import shorten

from thirdvote.dashboard.web.pages.manual_sections import Section
from thirdvote.dashboard.web.pages.manual_spelling import Vocabulary
from thirdvote.dashboard.web.pages.manual_words import (
    WORD_RE,
    extract_compounds,
    extract_names,
    extract_terms,
    get_synonyms,
)

# More results are rarely read.
MAX_RESULTS = 10

# About three lines on a desktop.
MAX_EXCERPT_CHARS = 260

# The context that a shortened excerpt keeps in front of a match.
EXCERPT_LEAD_CHARS = 60

# The user guide comes first, unless another part matches clearly better.
_PART_WEIGHTS = {"User guide": 1.0, "Advanced setups": 0.8, "Reference": 0.8}
_OTHER_PART_WEIGHT = 0.5

# The changelog mentions every subject, but explains none.
_PAGE_WEIGHTS = {"CHANGELOG": 0.6}

# The weights of a match in each place.
_BODY_WEIGHT = 0.7
_HEADING_WEIGHT = 1.5
_PARENTS_WEIGHT = 0.7
_LABELS_WEIGHT = 1.0
_PASSAGE_WEIGHT = 0.4

# The weights of other kinds of matches, relative to one of a typed word.
_SYNONYM_WEIGHT = 0.95
_PAIR_WEIGHT = 0.6

# A corrected word counts less, because it may have been a valid word that the manual lacks.
_CORRECTION_WEIGHT = 0.7

# A name such as a finding's ID must outweigh headings that contain its words.
_NAME_WEIGHT = 10.0

# This many words in a row, fillers included, suggest a pasted message. Each such run gets a bonus.
_QUOTE_WORDS = 4
_QUOTE_BONUS = 25.0

# Only the best passages are compared word by word, which is slow.
MAX_QUOTE_CANDIDATES = 40

# BM25's parameters k1 and b. The usual b of 0.75 favours headings of one word too much.
_SATURATION = 1.2
_LENGTH_INFLUENCE = 0.5

# The keys that can match one part of a query, with their weights. Only the best match counts.
_Alternatives = Mapping[str, float]


@dataclass(frozen=True, slots=True)
class Result:
    section: Section
    # Consecutive pieces of text, each with whether it matches the query.
    excerpt: list[tuple[str, bool]]


class _Texts:
    """An inverted index of texts, which are identified by their position."""

    def __init__(self, texts: Iterable[str]) -> None:
        # A position appears once for each occurrence. Arrays need the least memory.
        self._positions: dict[str, array[int]] = defaultdict(partial(array, "I"))
        # Pairs of terms are looked up in these strings, because indexing them takes megabytes.
        self._stemmed = []
        for position, text in enumerate(texts):
            terms = extract_terms(text)
            self._stemmed.append(f" {' '.join(terms)} ")
            for term in terms + extract_names(text):
                self._positions[sys.intern(term)].append(position)
        average = sum(map(len, self._stemmed)) / len(self._stemmed)
        self._damping = [
            _SATURATION * (1 - _LENGTH_INFLUENCE + _LENGTH_INFLUENCE * len(stemmed) / average)
            for stemmed in self._stemmed
        ]

    def count(self, key: str) -> Mapping[int, int]:
        """Return how often each text contains a term, a name, or two terms with a space between."""
        first, _, second = key.partition(" ")
        counts = Counter(self._positions.get(first, ()))
        if not second:
            return counts
        candidates = counts.keys() & self._positions.get(second, ())
        return {position: 1 for position in candidates if f" {key} " in self._stemmed[position]}

    def score(self, query: Sequence[_Alternatives]) -> dict[int, float]:
        """Return the score of each text that matches."""
        scores: dict[int, float] = defaultdict(float)
        for alternatives in query:
            best: dict[int, float] = defaultdict(float)
            for key, weight in alternatives.items():
                for position, count in self.count(key).items():
                    score = weight * count * (_SATURATION + 1) / (count + self._damping[position])
                    best[position] = max(best[position], score)
            for position, score in best.items():
                scores[position] += score
        return scores


class ManualIndex:
    def __init__(self, sections: Sequence[Section]) -> None:
        self._sections = sections
        self._bodies = _Texts(
            " ".join([section.heading, *section.passages]) for section in sections
        )
        self._fields = (
            (self._bodies, _BODY_WEIGHT),
            (_Texts(section.heading for section in sections), _HEADING_WEIGHT),
            (_Texts(" ".join(section.parents) for section in sections), _PARENTS_WEIGHT),
            (_Texts(" ".join(section.labels) for section in sections), _LABELS_WEIGHT),
        )
        # Each passage, with the position of its section.
        self._passages = [
            (position, passage)
            for position, section in enumerate(sections)
            for passage in section.passages
        ]
        self._passage_texts = _Texts(passage for _, passage in self._passages)
        self._vocabulary = Vocabulary(
            text for section in sections for text in (section.heading, *section.passages)
        )

    def search(self, typed: str) -> list[Result]:
        """Return the sections that match best, in order."""
        text = self._vocabulary.correct(typed)
        query = self._parse_query(text, set(extract_terms(text)) - set(extract_terms(typed)))
        scores: dict[int, float] = defaultdict(float)
        for texts, weight in self._fields:
            for position, score in texts.score(query).items():
                scores[position] += weight * score

        best_passages: dict[int, str] = {}
        for number, score in _rank(self._score_passages(text, query)):
            position, passage = self._passages[number]
            if position not in best_passages:
                best_passages[position] = passage
                scores[position] += _PASSAGE_WEIGHT * score

        for position in scores:
            scores[position] *= _weigh(self._sections[position])
        keys = {key for alternatives in query for key in alternatives}
        results = []
        for position, _ in _rank(scores)[:MAX_RESULTS]:
            section = self._sections[position]
            passage = best_passages.get(position) or next(iter(section.passages), "")
            results.append(Result(section, _excerpt(passage, keys)))
        return results

    def _parse_query(self, text: str, corrected_terms: Set[str]) -> list[_Alternatives]:
        terms = extract_terms(text)
        query = []
        for term in dict.fromkeys(terms + extract_names(text) + extract_compounds(text)):
            factor = _CORRECTION_WEIGHT if term in corrected_terms else 1
            query.append(self._weigh_keys(term, get_synonyms(term), factor))
        for first, second in dict.fromkeys(pairwise(terms)):
            pairs = map(" ".join, product(*([t, *get_synonyms(t)] for t in (first, second))))
            query.append(self._weigh_keys(f"{first} {second}", pairs, _PAIR_WEIGHT))
        return query

    def _score_passages(self, text: str, query: Sequence[_Alternatives]) -> dict[int, float]:
        """Score the passages, with a bonus for those that the query quotes literally."""
        names = {name: _NAME_WEIGHT * self._rarity(name) for name in extract_names(text)}
        scores = self._passage_texts.score([*query, names])
        quotes = _list_quotes(text)
        for number, _ in _rank(scores)[:MAX_QUOTE_CANDIDATES]:
            _, passage = self._passages[number]
            scores[number] += _QUOTE_BONUS * len(quotes & _list_quotes(passage))
            # A row that starts with a name defines it. Other passages only mention it.
            scores[number] += names.get(passage.partition(" ")[0], 0)
        return scores

    def _weigh_keys(self, typed: str, synonyms: Iterable[str], factor: float) -> _Alternatives:
        """Weigh the keys by their rarity. A synonym never outweighs what the user typed."""
        rarity = self._rarity(typed)
        weights = {
            key: factor * _SYNONYM_WEIGHT * min(rarity, self._rarity(key)) for key in synonyms
        }
        return weights | {typed: factor * rarity}

    def _rarity(self, key: str) -> float:
        return math.log((len(self._sections) + 1) / (len(self._bodies.count(key)) + 0.5))


def _rank(scores: Mapping[int, float]) -> list[tuple[int, float]]:
    return sorted(scores.items(), key=itemgetter(1), reverse=True)


def _list_quotes(text: str) -> set[tuple[str, ...]]:
    words = WORD_RE.findall(text.lower())
    return set(zip(*(words[start:] for start in range(_QUOTE_WORDS)), strict=False))


def _weigh(section: Section) -> float:
    return _PART_WEIGHTS.get(section.part, _OTHER_PART_WEIGHT) * _PAGE_WEIGHTS.get(section.page, 1)


def _excerpt(passage: str, keys: Set[str]) -> list[tuple[str, bool]]:
    """Shorten a passage to the part with the most matches, and split it at the matches."""
    starts = [match.start() for match in _find_matches(passage, keys)]

    def count_matches(offset: int) -> int:
        return bisect_left(starts, offset + MAX_EXCERPT_CHARS) - bisect_left(starts, offset)

    leads = [passage.rfind(" ", 0, max(0, start - EXCERPT_LEAD_CHARS)) + 1 for start in starts]
    offset = max([0, *leads], key=count_matches)
    text = shorten(passage[offset:], MAX_EXCERPT_CHARS, placeholder=" …", break_on_hyphens=False)
    if offset:
        text = f"… {text}"

    pieces = []
    end = 0
    for match in _find_matches(text, keys):
        pieces += [(text[end : match.start()], False), (match[0], True)]
        end = match.end()
    return [*pieces, (text[end:], False)]


def _find_matches(text: str, keys: Set[str]) -> list[re.Match[str]]:
    return [word for word in WORD_RE.finditer(text) if keys & set(extract_terms(word[0]))]
