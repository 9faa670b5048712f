// Fetches the page again while it is looked at, and changes only the nodes that differ, so that
// focus, scroll positions and open forms stay. Everything else works without this file.
"use strict";

const PAUSE_MS = 5000;
const ANSWER_WITHIN_MS = 20000;
const STOPPED = "millrace-stopped";

const button = document.getElementById("live");
const notice = document.getElementById("stale");
let shownAt = Date.now();
let isStopped = false;
let isFetching = false;
let timer = 0;

function isSame(old, fresh) {
  return old.nodeName === fresh.nodeName && old.id === fresh.id;
}

function update(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  if (old.nodeName === "FORM") return;
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  updateChildren(old, fresh);
}

// A child with an id is found again after others have come or gone before it.
function updateChildren(parent, freshParent) {
  let next = parent.firstChild;
  for (const fresh of [...freshParent.childNodes]) {
    let old = next;
    while (fresh.id && old && !isSame(old, fresh)) old = old.nextSibling;
    if (!old || !isSame(old, fresh)) {
      parent.insertBefore(fresh, next);
      continue;
    }
    while (next !== old) next = removed(next);
    next = old.nextSibling;
    update(old, fresh);
  }
  while (next) next = removed(next);
}

function removed(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function show(page) {
  const focused = document.activeElement;
  const href = focused?.getAttribute("href");
  const area = focused?.closest("section[id]")?.id;
  for (const id of ["sections", "namespaces", "content"]) {
    update(document.getElementById(id), page.getElementById(id));
  }
  document.title = page.title;
  // Rows change places, and the focus follows its link.
  if (href && (!focused.isConnected || focused.getAttribute("href") !== href)) {
    const links = (document.getElementById(area) ?? document).querySelectorAll("a");
    const moved = [...links].find((link) => link.getAttribute("href") === href);
    if (moved) moved.focus({ preventScroll: true });
    else focused.blur();
  }
  shownAt = Date.now();
}

function showState(tone, words) {
  button.firstChild.className = `is ${tone}`;
  button.firstChild.textContent = words;
}

function showFailure(reason) {
  const seconds = Math.round((Date.now() - shownAt) / 1000);
  const age = seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`;
  notice.textContent = `This page is ${age} old. ${reason}`;
  notice.hidden = false;
  document.body.classList.add("old");
  if (!isStopped) showState("warn", "Not live");
}

// Returns the reason if the page could not be renewed.
async function renew() {
  const response = await fetch(location.href, {
    headers: { "Millrace-Refresh": "1" },
    cache: "no-store",
    signal: AbortSignal.timeout(ANSWER_WITHIN_MS),
  });
  if (response.status === 401) return "The login has ended: log in again.";
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const isLive = page.body.hasAttribute("data-live");
  const isFinal = [200, 403, 404].includes(response.status);
  if (!page.getElementById("content") || !(isLive || isFinal)) {
    return `The answer has status ${response.status}.`;
  }
  if (isStopped) return "";
  if (document.getSelection().isCollapsed) {
    show(page);
    showState("ok", "Live");
    if (response.ok && !isLive) setStopped(true);
  } else {
    showState("dim", "Waits for the selection");
  }
  notice.hidden = true;
  document.body.classList.remove("old");
  return "";
}

async function refresh() {
  clearTimeout(timer);
  if (isStopped || isFetching || document.hidden) return;
  isFetching = true;
  const failure = await renew().catch(() => "The broker does not answer.");
  isFetching = false;
  if (failure) showFailure(failure);
  timer = setTimeout(refresh, PAUSE_MS);
}

function setStopped(stops) {
  isStopped = stops;
  const time = new Date(shownAt).toISOString().slice(11, 19);
  showState(stops ? "dim" : "ok", stops ? `Stopped at ${time}` : "Live");
  document.body.classList.toggle("stopped", stops);
}

if (button) {
  button.hidden = false;
  button.addEventListener("click", () => {
    setStopped(!isStopped);
    sessionStorage.setItem(STOPPED, isStopped ? "yes" : "");
    refresh();
  });
  document.addEventListener("visibilitychange", refresh);
  timer = setTimeout(refresh, PAUSE_MS);
  setStopped(Boolean(sessionStorage.getItem(STOPPED)));
}

// On a phone, the parts that scroll sideways begin with what matters most.
for (const [area, part] of [
  ["#sections", "[aria-current]"],
  ["#tabs", "[aria-current]"],
  ["#flow", "text:nth-of-type(3)"],
]) {
  const scroller = document.querySelector(area);
  const left = scroller?.querySelector(part)?.getBoundingClientRect().left ?? 0;
  if (left > innerWidth / 2) scroller.scrollLeft = left - 60;
}
document.querySelector("#content > #rates")?.scrollBy(innerWidth, 0);

const menu = document.getElementById("namespaces");
document.addEventListener("click", (event) => {
  if (menu && !menu.contains(event.target)) menu.open = false;
});
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && menu?.open) {
    menu.open = false;
    menu.firstChild.focus();
  }
});
