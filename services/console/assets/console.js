// @ts-check
// Keeps the page current, and adds conveniences. Every page and form also works without this script.
"use strict";

const MAX_LOG_LINES = 5000;
const RECONNECT_MS = 1000;

// This runs before the first paint, so that the other theme does not flash.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";

/** The markup of each live element as the server last sent it. @type {Map<string, string>} */
const rendered = new Map();

/** @param {ParentNode} root */
function localizeTimes(root) {
  for (const time of root.querySelectorAll("time")) {
    time.title = time.dateTime;
    time.textContent = new Date(time.dateTime).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" });
  }
}

/** Identifies a control across two versions of a page. @param {Element} control */
function identity(control) {
  return [control.tagName, ...["href", "name", "value", "aria-label"].map((name) => control.getAttribute(name))].join();
}

/** Replaces an element, and keeps its selected rows, scroll positions and focus. @param {Element} old @param {Element} fresh */
function replace(old, fresh) {
  const checked = new Set([...old.querySelectorAll(":checked")].map(identity));
  const scrolled = [...old.querySelectorAll(".scroll")].map((area) => area.scrollLeft);
  const active = document.activeElement;
  const focused = active && old.contains(active) ? identity(active) : null;
  old.replaceWith(fresh);
  localizeTimes(fresh);
  for (const box of fresh.querySelectorAll("input")) box.checked = !box.disabled && checked.has(identity(box));
  fresh.querySelectorAll(".scroll").forEach((area, position) => (area.scrollLeft = scrolled[position] ?? 0));
  const control = [...fresh.querySelectorAll("a, button, input, [tabindex]")].find((one) => identity(one) === focused);
  if (control instanceof HTMLElement || control instanceof SVGElement) control.focus({ preventScroll: true });
}

/** @param {string} html */
function update(html) {
  const page = new DOMParser().parseFromString(html, "text/html");
  for (const fresh of page.querySelectorAll("[data-live]")) {
    const old = document.getElementById(fresh.id);
    const selection = getSelection();
    const isSelected = old && selection && !selection.isCollapsed && old.contains(selection.anchorNode);
    if (!old || rendered.get(fresh.id) === fresh.outerHTML) continue;
    // Replacing text that the user is selecting, or a control that is being pressed, would undo that action.
    if (isSelected || old.querySelector(":active")) {
      clearTimeout(postponed);
      postponed = setTimeout(update, 300, html);
      continue;
    }
    rendered.set(fresh.id, fresh.outerHTML);
    replace(old, fresh);
  }
}
/** @type {ReturnType<typeof setTimeout> | undefined} */
let postponed;

let logAttempt = 0;
let isLogStale = false;

/** If the same attempt's log is sent again, its lines stay until the new ones arrive. @param {number} attempt */
function startLog(attempt) {
  if (attempt !== logAttempt) document.getElementById("log")?.replaceChildren();
  logAttempt = attempt;
  isLogStale = true;
}

/** @param {string[]} lines */
function appendLog(lines) {
  const log = document.getElementById("log");
  if (!log) return;
  if (isLogStale) log.replaceChildren();
  isLogStale = false;
  const isAtEnd = log.scrollTop + log.clientHeight >= log.scrollHeight - 20;
  // A progress bar rewrites its line after a carriage return, and a terminal's color codes would appear as text.
  log.append(...lines.map((line) => line.replace(/^.*\r(?!$)/s, "").replace(/\x1b\[[0-9;?]*[A-Za-z]/g, "") + "\n"));
  while (log.childNodes.length > MAX_LOG_LINES) log.firstChild?.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

/** Holds one event stream while the tab is visible. Browsers allow only six HTTP/1 connections to a host. @param {string} url */
function follow(url) {
  /** @type {EventSource | undefined} */
  let source;
  /** @param {string} text */
  const report = (text) => document.getElementById("connection")?.replaceChildren(text);
  /** @type {Record<string, (data: any) => void>} */
  const handlers = {
    ready: () => report("Live"),
    page: (html) => {
      clearTimeout(postponed);
      report("Live");
      update(html);
    },
    unavailable: () => report("Waiting for the cluster…"),
    reload: () => location.reload(),
    "log-start": startLog,
    log: appendLog,
  };
  const connect = () => {
    source?.close();
    if (document.hidden) return;
    source = new EventSource(url);
    for (const [name, handle] of Object.entries(handlers)) {
      source.addEventListener(name, (event) => handle(JSON.parse(event.data)));
    }
    source.onerror = () => {
      source?.close();
      report("Reconnecting…");
      setTimeout(connect, RECONNECT_MS);
    };
  };
  document.addEventListener("visibilitychange", connect);
  addEventListener("pagehide", () => source?.close());
  connect();
}

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", dataset.theme);
}

document.addEventListener("click", async (event) => {
  const control = event.target;
  if (!(control instanceof HTMLElement)) return;
  if (control.dataset.confirm && !confirm(control.dataset.confirm)) event.preventDefault();
  if (control.id === "theme") toggleTheme();
  if (control instanceof HTMLInputElement && "selectAll" in control.dataset) {
    for (const box of control.form?.querySelectorAll("input") ?? []) box.checked = !box.disabled && control.checked;
  }
  if ("copy" in control.dataset) {
    await navigator.clipboard.writeText(control.previousElementSibling?.textContent ?? "");
    control.textContent = "Copied";
  }
});

document.addEventListener("DOMContentLoaded", () => {
  for (const element of document.querySelectorAll("[data-live]")) rendered.set(element.id, element.outerHTML);
  localizeTimes(document);
  document.getElementById("theme")?.removeAttribute("hidden");
  if (document.body.dataset.events) follow(document.body.dataset.events);
  for (const form of document.forms) {
    if (form.dataset.repeatSeconds) setTimeout(() => form.submit(), 1000 * Number(form.dataset.repeatSeconds));
  }
});
