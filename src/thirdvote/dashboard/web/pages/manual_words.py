"""Reduce English text to the terms that the manual's search compares."""

from __future__ import annotations

import re
from functools import lru_cache

# A word, or several that form a name, such as `corosync-not-running` or `THIRDVOTE_NOTIFY`.
WORD_RE = re.compile(r"[^\W_]+(?:['_-][^\W_]+)*")

# Most of the manual consists of this many different words.
MAX_CACHED_WORDS = 1_000

# Negations and words such as "off" and "down" are not listed, because they describe failures.
_FILLER_TEXT = """
    a about also am an and any are as at be been being but by can could did do does doing for from
    get gets getting go goes going got had has have how i if in into is it its just keeps me my
    need of on or our please really should so some something still than that the their them then
    there these they this through to too us very via want was we went were what when where which
    while who why will with would you your
"""
_FILLERS = frozenset(_FILLER_TEXT.split())

# Each line has a user's words, and then the manual's words for the same thing.
_SYNONYMS_TEXT = """
    server machine box pve host: node
    vm ct: guest
    qdevice qnetd voter witness tiebreaker nas: arbitrator
    synology qnap truenas diskstation: nas
    uninstall delete rid: remove
    reboot: restart
    upgrade latest: update
    update: upgrade
    downgrade revert: roll
    dead died dies crash broken break: fail died
    fix: repair
    alert email mail message telegram push: notification
    mail gmail smtp: email
    ui gui web webui website: dashboard
    ip: address
    turn: switch shut
    move: replace
    migrate: move switch
    reinstall swap: replace
    lost forgot: forgotten missing
    lost: loses
    setup: install
    ssl tls https: certificate
    nginx traefik caddy: proxy
    check try simulate: test
    whole all: everything
    disable: off stop
    shutdown poweroff: shut off
    start boot: start boot
    2: two
    quick quicker speed: faster
    stuck freeze: hang
    logon signin: login
    login: log
    cert: certificate
    config: configuration setting
    offline unreachable: down
    itself randomly spontaneously unexpectedly: themselves
    ram: memory
    wifi wlan wireless: powerline
    wear: worn
    drive hdd ssd: disk
    folder: directory
    mfa totp otp: 2fa
    hostname: name rename
    discord slack gotify pushover: telegram
    portainer dockge stack: compose
    slow: slower faster
    old older previous: earlier
    cpu: processor
    wireguard tailscale openvpn zerotier netbird: vpn
    hetzner: vps
    rpi raspi: pi
    blackout: outage
    lag ping: latency
    spam noisy mute silence snooze: alert
    hacked compromised: stolen theft
    secure: security
    revocation: revoke
    suspension: suspend
    resumption: resume
    maintain: maintenance
    diagnosis diagnostics: diagnose
    addition: add
    choice: choose
    comparison: compare
    zabbix checkmk nagios icinga grafana: monitoring prometheus
"""

# The search understands these words even if the manual does not use them.
KNOWN_WORDS = _FILLERS | frozenset(WORD_RE.findall(_SYNONYMS_TEXT))

# The endings that do not change the subject of a word, in the order in which they are removed.
_ENDING_RES = (
    re.compile(r"(?<=..[^su])s$"),
    re.compile(
        r"(?<=...)(?:ing|(?<!e)ed)$|(?<=....)(?:ment|ly)$|(?<=...[ct])ion$|(?<=if)ication$"
        r"|(?<=...[^e])at(?:e|ed|ely|ing|ion)$"  # This matches "migrated", but not "repeated".
        r"|(?<=...[svw])al$"  # This matches "removal" and "renewal", but not "signal".
    ),
    re.compile(r"(?<=...)(?:ie|[eiy])$"),
    re.compile(r"(?<=....)ur$"),  # This is what remains of -ure, -ured and -uration.
    re.compile(r"(?<=..([a-z]))\1$"),
)

_PHRASAL_VERB_RE = re.compile(r"\b(\w+) (?=(back|down|in|out|over|up)\b)")

_NEGATION_RE = re.compile(r"\w+n't|cannot|(?:ca|do|does|did|is|wo)nt")


def extract_terms(text: str) -> list[str]:
    """Return the stems of the meaningful words in order. A name is split into its words."""
    return [term for word in _split(text) for term in _convert(word)]


def extract_names(text: str) -> list[str]:
    """Return the names that consist of several words, spelled with hyphens."""
    return [word.replace("_", "-") for word in _split(text) if "-" in word or "_" in word]


def extract_compounds(text: str) -> list[str]:
    """Return the stems of the nouns for phrasal verbs, such as "backup" for "back up"."""
    return [_stem(verb + particle) for verb, particle in _PHRASAL_VERB_RE.findall(text.lower())]


def get_synonyms(term: str) -> list[str]:
    return _SYNONYMS.get(term, [])


def _split(text: str) -> list[str]:
    return WORD_RE.findall(text.lower().replace("\N{RIGHT SINGLE QUOTATION MARK}", "'"))


@lru_cache(MAX_CACHED_WORDS)
def _convert(word: str) -> tuple[str, ...]:
    if _NEGATION_RE.fullmatch(word):
        return ("not",)
    parts = re.split("[_-]", word.partition("'")[0])
    return tuple(_stem(part) for part in parts if part not in _FILLERS)


def _stem(word: str) -> str:
    if word.isalpha():
        for ending in _ENDING_RES:
            word = ending.sub("", word)
    return word


def _parse_synonyms() -> dict[str, list[str]]:
    synonyms: dict[str, list[str]] = {}
    for line in _SYNONYMS_TEXT.strip().splitlines():
        user_words, manual_words = line.split(":")
        for term in extract_terms(user_words):
            synonyms.setdefault(term, []).extend(extract_terms(manual_words))
    return synonyms


_SYNONYMS = _parse_synonyms()
