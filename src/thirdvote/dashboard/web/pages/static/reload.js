// Reload a page that background requests can no longer keep up to date.
//
// If a reload could lose the user's input or start a loop, the page asks the user instead.
"use strict";

// The session storage lists the reasons for this tab's recent reloads.
const RELOADS_KEY = "thirdvote-reloads";
// A page that still works after this long is not part of a reload loop.
const STABLE_AFTER_MS = 60000;
// Long enough for the redirects of a slow single sign-on.
const MAX_RELOAD_MS = 30000;

const editedFields = new Set();

document.addEventListener("input", ({ target }) => {
  // A search is part of the URL, so it survives a reload.
  if (!target.closest("form[data-as-typed]")) editedFields.add(target);
});

function hasUnsavedContent() {
  const hasInput = [...editedFields].some((field) => field.isConnected && field.value !== "");
  // The server sends a rejected form, or a command with a new token, only once.
  return hasInput || document.querySelector("#form-error, [data-result] pre") !== null;
}

// Record a reload, and return whether it is the first one for this reason.
function claimReload(reason) {
  try {
    const reasons = JSON.parse(sessionStorage.getItem(RELOADS_KEY)) ?? [];
    if (reasons.includes(reason)) return false;
    sessionStorage.setItem(RELOADS_KEY, JSON.stringify([...reasons, reason]));
    return true;
  } catch {
    // A browser that blocks cookies also blocks the storage, so a loop would go unnoticed.
    return false;
  }
}

let isReloading = false;

function reloadOrAsk(reason) {
  // A submitted form loads the next page anyway, and a reload would discard its result.
  if (isReloading || document.querySelector("form[aria-busy]")) return;
  const alarm = document.getElementById("outdated");
  // Once the user has been asked, they choose the moment.
  if (alarm.hidden && !hasUnsavedContent() && claimReload(reason)) {
    isReloading = true;
    // The user may stop the reload, and must then learn that the page is outdated.
    setTimeout(() => (isReloading = false), MAX_RELOAD_MS);
    // If the page is the response to a form, location.reload() would submit that again.
    location.replace(location.href.split("#")[0]);
  } else {
    alarm.hidden = false;
  }
}

function markPageCurrent() {
  document.getElementById("outdated").hidden = true;
  try {
    if (performance.now() > STABLE_AFTER_MS) sessionStorage.removeItem(RELOADS_KEY);
  } catch {
    // The storage is blocked, so nothing was recorded.
  }
}

// Fetch this page again, and return the response and its document.
async function fetchPage(options = {}) {
  // Following a redirect to a single sign-on would fail in the same way as a lost connection.
  const request = { ...options, cache: "no-store", redirect: "manual" };
  const response = await fetch(location.href, request);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  return { response, page };
}

// Return whether a reload would lead to the dashboard or a login. While the dashboard is down, it
// would lead to a proxy's error page, which never recovers.
function isWorthLoading(response, page) {
  const isRefused = response.type === "opaqueredirect" || [401, 403].includes(response.status);
  return response.ok || isRefused || page.querySelector("#outdated") !== null;
}
