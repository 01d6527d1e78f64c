// Mark a submitted form as busy, and ignore further clicks until the next page arrives.
//
// The browser would display only the response to the last click, which often reports that there is
// nothing left to do.
"use strict";

// If the user stops the browser, no next page arrives. This is longer than most failed tests.
const MAX_BUSY_MS = 60000;

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (form.method !== "post") return;
  if (form.hasAttribute("aria-busy")) return event.preventDefault();
  form.setAttribute("aria-busy", "true");
  setTimeout(() => form.removeAttribute("aria-busy"), MAX_BUSY_MS);
});

// The Back button can restore a page exactly as it was left.
window.addEventListener("pagehide", () => {
  for (const form of document.forms) form.removeAttribute("aria-busy");
});

// After a failed revocation, the server fills in the reason only once. Assigning a field's value
// makes it count as typed, so that a refresh keeps it.
for (const field of document.getElementsByName("because")) field.value = field.defaultValue;

// A login reports the browser's time zone, for the times in notifications.
for (const field of document.getElementsByName("zone")) {
  field.value = Intl.DateTimeFormat().resolvedOptions().timeZone;
}
