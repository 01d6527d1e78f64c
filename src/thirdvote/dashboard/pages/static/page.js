// Progressive enhancement for the dashboard, which also works without JavaScript.
//
// This script displays times in the browser's time zone, and keeps the page up to date. After each
// change it fetches the page again and patches only the nodes that differ, so that the focus, the
// selection and the scroll position are preserved.
"use strict";

// Relative to this script, because the dashboard may have a path prefix.
const STREAM_URL = new URL("../api/v1/stream?begin=now", document.currentScript.src);
const MIN_REFRESH_INTERVAL_MS = 1000;
// Ages and round-trip times change without an event.
const PERIODIC_REFRESH_MS = 30000;
const RETRY_MS = 3000;
// A host that loses power closes no connections. Without a timeout, stale data would look live.
const RESPONSE_TIMEOUT_MS = 20000;
const SEARCH_DEBOUNCE_MS = 250;
const MIN_CLOCK_SKEW_MS = 15000;

const clock = new Intl.DateTimeFormat(undefined, {
  hour: "2-digit", minute: "2-digit", second: "2-digit",
});
const hourAndMinute = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit" });
const day = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short", year: "numeric" });
const dayAndMinute = new Intl.DateTimeFormat(undefined, {
  day: "numeric", month: "short", hour: "2-digit", minute: "2-digit",
});
const dayAndClock = new Intl.DateTimeFormat(undefined, {
  day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", second: "2-digit",
});
const fullDateTime = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "long" });

// Format a duration with its two largest units, such as "3 h 12 min".
function formatDuration(seconds) {
  const units = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = units.findIndex(([size]) => seconds >= size);
  if (first < 0) return "0 s";
  const [size, unit] = units[first];
  const [minorSize, minorUnit] = units[first + 1] ?? [1, ""];
  const minorCount = Math.floor((seconds % size) / minorSize);
  const major = `${Math.floor(seconds / size)} ${unit}`;
  return minorUnit && minorCount ? `${major} ${minorCount} ${minorUnit}` : major;
}

function isSameDay(a, b) {
  return a.toDateString() === b.toDateString();
}

// Keyed by the data-show attribute of a <time> element.
const TIME_FORMATTERS = {
  clock: (at) => hourAndMinute.format(at),
  time: (at, now) => (isSameDay(at, now) ? clock : dayAndClock).format(at),
  minute: (at, now) => (isSameDay(at, now) ? hourAndMinute : dayAndMinute).format(at),
  date: (at) => day.format(at),
  ago: (at, now) => `${formatDuration(Math.max(0, (now - at) / 1000))} ago`,
  left: (at, now) => (at > now ? formatDuration(Math.ceil((at - now) / 1000)) : "a moment"),
};

// How far the arbitrator's clock is ahead. Small differences may be latency, and are ignored.
let clockSkewMs = 0;

function measureClockSkew(page) {
  const difference = new Date(page.querySelector("#foot time").dateTime) - Date.now();
  clockSkewMs = Math.abs(difference) > MIN_CLOCK_SKEW_MS ? difference : 0;
}

function localizeTimes(root, selector = "time[data-show]") {
  const now = new Date(Date.now() + clockSkewMs);
  for (const element of root.querySelectorAll(selector)) {
    const at = new Date(element.dateTime);
    const text = TIME_FORMATTERS[element.dataset.show](at, now);
    if (element.textContent !== text) element.textContent = text;
    if (!element.title) element.title = fullDateTime.format(at);
  }
}

// Make `current` equal to `target` in place. Children are matched by ID, or else by position.
function patchElement(current, target) {
  if (current.isEqualNode(target)) return;
  for (const { name } of [...current.attributes]) {
    // Keep a <details> element open if the user has opened it, and a submitted form busy.
    const isSetByUser = name === "open" || name === "aria-busy";
    if (!target.hasAttribute(name) && !isSetByUser) current.removeAttribute(name);
  }
  for (const { name, value } of target.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  // The server sends form results only once, so they must survive a refresh.
  const isPreserved = (node) => node?.dataset?.keep !== undefined;
  const nextPatchable = (node) => {
    do node = node.nextSibling; while (isPreserved(node));
    return node;
  };
  let next = current.firstChild;
  if (isPreserved(next)) next = nextPatchable(next);
  for (const targetChild of [...target.childNodes]) {
    const match = targetChild.id
      ? [...current.children].find((child) => child.id === targetChild.id)
      : next;
    if (!match || match.nodeName !== targetChild.nodeName || (!targetChild.id && match.id)) {
      current.insertBefore(document.adoptNode(targetChild), next);
      continue;
    }
    if (match === next) next = nextPatchable(next);
    else current.insertBefore(match, next);
    if (match.nodeType === Node.ELEMENT_NODE) patchElement(match, targetChild);
    else if (match.data !== targetChild.data) match.data = targetChild.data;
  }
  while (next) {
    const obsolete = next;
    next = nextPatchable(next);
    obsolete.remove();
  }
}

let latestRequestId = 0;

async function fetchAndPatch(isAutomatic) {
  const requestId = ++latestRequestId;
  const signal = AbortSignal.timeout?.(RESPONSE_TIMEOUT_MS);
  const headers = isAutomatic ? { "X-Refresh": "1" } : {};
  const response = await fetch(location.href, { cache: "no-store", headers, signal });
  // Nothing has changed.
  if (response.status === 204) return;
  // Reloading leads to the login page.
  if (response.status === 401) return location.reload();
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  // A newer request has superseded this one.
  if (requestId !== latestRequestId) return;
  if (!page.getElementById("main")) throw new Error(`answered with ${response.status}`);
  measureClockSkew(page);
  localizeTimes(page);
  const focused = document.activeElement;
  for (const id of ["main", "foot"]) {
    patchElement(document.getElementById(id), page.getElementById(id));
  }
  document.title = page.title;
  lastSuccessAt = Date.now();
  if (focused !== document.activeElement && focused.isConnected) {
    focused.focus({ preventScroll: true });
  }
}

let refreshTimer = null;
let lastRefreshAt = performance.now();
let lastSuccessAt = Date.now();

// Refresh as soon as the minimum interval allows. Repeated calls cause a single refresh.
function scheduleRefresh() {
  if (refreshTimer !== null) return;
  const delayMs = Math.max(0, lastRefreshAt + MIN_REFRESH_INTERVAL_MS - performance.now());
  refreshTimer = setTimeout(() => refreshNow(true), delayMs);
}

function refreshIfVisible() {
  if (!document.hidden) scheduleRefresh();
}

async function refreshNow(isAutomatic = false) {
  clearTimeout(refreshTimer);
  refreshTimer = null;
  lastRefreshAt = performance.now();
  await fetchAndPatch(isAutomatic).then(onRefreshSucceeded, onRefreshFailed);
  // Count the interval from the end of the request, so that a slow server gets fewer.
  lastRefreshAt = performance.now();
}

let stream = null;
let reconnectTimer = null;
let retryTimer = null;

function onRefreshSucceeded() {
  document.getElementById("lost").hidden = true;
}

function onRefreshFailed(error) {
  if (error.name === "TimeoutError" && !document.hidden) {
    delete document.documentElement.dataset.live;
    // After a timeout, assume that the stream's connection is dead too.
    openStream();
  }
  const banner = document.getElementById("lost");
  if (banner.hidden) {
    banner.querySelector("time").dateTime = new Date(lastSuccessAt).toISOString();
    localizeTimes(banner);
    banner.hidden = false;
  }
  clearTimeout(retryTimer);
  // The stream may still be open but silent, so do not rely on it to trigger a retry.
  retryTimer = setTimeout(refreshIfVisible, RETRY_MS);
}

function openStream() {
  clearTimeout(reconnectTimer);
  stream?.close();
  stream = new EventSource(STREAM_URL);
  for (const kind of ["clusters", "event", "status"]) {
    stream.addEventListener(kind, onStreamMessage);
  }
  stream.onopen = () => {
    document.documentElement.dataset.live = "yes";
    // Catch up on changes from before the stream was open.
    scheduleRefresh();
  };
  stream.onerror = () => {
    delete document.documentElement.dataset.live;
    // Check whether the server still responds.
    scheduleRefresh();
    if (stream?.readyState === EventSource.CLOSED) {
      reconnectTimer = setTimeout(openStream, RETRY_MS);
    }
  };
}

function onStreamMessage(event) {
  // A status arrives every few seconds, and matters only if the arbitrator went down or came back.
  const showsArbitratorDown = document.getElementById("arbitrator-away") !== null;
  const isArbitratorDown = event.data === "null";
  if (event.type !== "status" || isArbitratorDown !== showsArbitratorDown) scheduleRefresh();
}

function closeStream() {
  clearTimeout(reconnectTimer);
  // Browsers limit the number of connections per server, so hidden tabs give up theirs.
  stream?.close();
  stream = null;
}

function navigate(url) {
  history.pushState(null, "", url);
  refreshNow();
}

let searchTimer = null;

document.addEventListener("input", (event) => {
  const form = event.target.closest("form[data-as-typed]");
  if (!form) return;
  clearTimeout(searchTimer);
  searchTimer = setTimeout(() => {
    const values = [...new FormData(form)].filter(([, value]) => value !== "");
    history.replaceState(null, "", `${form.action.split("?")[0]}?${new URLSearchParams(values)}`);
    refreshNow();
  }, SEARCH_DEBOUNCE_MS);
});

document.addEventListener("click", (event) => {
  const link = event.target.closest("a[data-stay]");
  if (link && !event.ctrlKey && !event.metaKey && !event.shiftKey && event.button === 0) {
    event.preventDefault();
    navigate(link.href);
  }
  const copyButton = event.target.closest("button[data-copy]");
  if (copyButton) {
    copyText(document.getElementById(copyButton.dataset.copy)).then((copied) => {
      copyButton.textContent = copied ? "Copied" : "Press Ctrl+C";
    });
  }
});

// Copy the text, and leave it selected. The Clipboard API needs HTTPS, so fall back on execCommand.
async function copyText(element) {
  getSelection().selectAllChildren(element);
  if (!navigator.clipboard) return document.execCommand("copy");
  return navigator.clipboard.writeText(element.textContent.trim()).then(() => true, () => false);
}

window.addEventListener("popstate", () => refreshNow());
document.addEventListener("visibilitychange", () => {
  if (document.hidden) closeStream();
  else openStream();
});

document.documentElement.dataset.script = "yes";
measureClockSkew(document);
localizeTimes(document);
setInterval(() => localizeTimes(document, 'time[data-show="ago"], time[data-show="left"]'), 1000);
setInterval(refreshIfVisible, PERIODIC_REFRESH_MS);
// A tab that was opened in the background connects when it becomes visible.
if (!document.hidden) openStream();
