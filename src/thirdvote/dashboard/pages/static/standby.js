// Reload a standby's page when its text has changed, for example because the standby now leads.
//
// An unconditional reload would keep sending a screen reader back to the top.
"use strict";

const POLL_INTERVAL_MS = 30000;

const getText = (page) => page.querySelector("main")?.textContent;

setInterval(async () => {
  // While the dashboard restarts, the request fails, and the next poll tries again.
  const response = await fetch(location.href).catch(() => null);
  if (!response) return;
  const latest = new DOMParser().parseFromString(await response.text(), "text/html");
  if (getText(latest) !== getText(document)) location.reload();
}, POLL_INTERVAL_MS);
