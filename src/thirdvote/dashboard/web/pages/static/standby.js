// Reload a standby's page when its text has changed, for example because the standby now leads.
//
// An unconditional reload would keep sending a screen reader back to the top.
"use strict";

const POLL_INTERVAL_MS = 30000;

const getText = (page) => page.querySelector("main.outside")?.textContent;

setInterval(async () => {
  // While the dashboard restarts, the request fails, and the next poll tries again.
  const { response, page } = await fetchPage().catch(() => ({}));
  if (!response || !isWorthLoading(response, page)) return;
  if (getText(page) === getText(document)) markPageCurrent();
  else reloadOrAsk(`${response.status} ${getText(page)}`);
}, POLL_INTERVAL_MS);
