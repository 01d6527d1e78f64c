// The Copy buttons of the dashboard and the manual.
"use strict";

const COPY_RESULT_MS = 5000;

// The timer of each button that displays its result. page.js reads this too.
const copyResultTimers = new Map();

document.addEventListener("click", (event) => {
  const copyButton = event.target.closest("button[data-copy]");
  if (copyButton) {
    copyText(document.getElementById(copyButton.dataset.copy)).then((copied) => {
      showCopyResult(copyButton, copied ? "Copied" : "Press Ctrl+C");
    });
  }
});

function showCopyResult(button, text) {
  const restoreLabel = () => {
    copyResultTimers.delete(button);
    button.textContent = "Copy";
  };
  button.textContent = text;
  clearTimeout(copyResultTimers.get(button));
  copyResultTimers.set(button, setTimeout(restoreLabel, COPY_RESULT_MS));
}

// Copy the text, and leave it selected. The Clipboard API needs HTTPS, so fall back on execCommand.
async function copyText(element) {
  getSelection().selectAllChildren(element);
  if (!navigator.clipboard) return document.execCommand("copy");
  return navigator.clipboard.writeText(element.textContent.trim()).then(() => true, () => false);
}

// The styles hide controls that need JavaScript until this is set.
document.documentElement.dataset.script = "yes";
