// Keeps a page up to date, copies commands, and hashes credentials. It never builds HTML from text.
"use strict";

/** A page that takes long to compute is loaded less often, so that it costs the cluster little. */
const IDLE_PER_BUSY = 10;
/** That applies above this time, and never to the pages about health, which wait for failed nodes. */
const QUICK_MS = 1500;
const TIMEOUT_MS = 30000;
const OLD_AFTER_MS = 5000;
/** A serial number as OpenSSL and browsers print it. Other text may be a secret, and must not leave the page. */
const SERIAL = /^(serial( number)? ?[=:] ?)?([\da-f]{1,49}( \(0x[\da-f]+\))?|[\da-f]{2}((: ?| )[\da-f]{2}){1,20})$/i;

const { source, period, deferred } = document.body.dataset;
const live = byId("live");
let updatedAt = Date.now();
let dueAt = deferred === undefined ? updatedAt + Number(period) : updatedAt;
let hasData = document.body.dataset.unavailable === undefined;
let isLoading = false;
let isPaused = false;
/** Why the last update failed; null if it did not. @type {string | null} */
let trouble = null;

/** @param {string} id @param {Document} page @returns {HTMLElement} */
function byId(id, page = document) {
  return /** @type {HTMLElement} */ (page.getElementById(id));
}

/** What stays the same about a node from one update to the next. @param {ChildNode} node */
function keyOf(node) {
  return node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-key") ?? node.classList[0] ?? ""}` : node.nodeName;
}

/**
 * Pairs the children by their keys, so that a row stays the same row when others appear above it. A row that
 * the user has opened stays even if it has left the page, until it is closed.
 * @param {Element} old @param {Element} fresh
 */
function updateChildren(old, fresh) {
  const known = Map.groupBy(old.childNodes, keyOf);
  const children = [...fresh.childNodes].map((child) => {
    const same = known.get(keyOf(child))?.shift();
    if (same) update(same, child);
    return same ?? child;
  });
  for (const gone of [...known.values()].flat()) {
    if (gone instanceof HTMLTableRowElement && gone.querySelector("details[open]")) {
      gone.className = "gone";
      gone.title = "This row has left the page. It stays until you close it.";
      children.push(gone);
    } else {
      gone.remove();
    }
  }
  children.forEach((child, at) => {
    if (old.childNodes[at] !== child) old.insertBefore(child, old.childNodes[at] ?? null);
  });
}

/**
 * Makes `old` look like `fresh`. What is unchanged keeps its focus and selection, forms keep their
 * input, and details stay open.
 * @param {ChildNode} old @param {ChildNode} fresh
 */
function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element)) {
    old.nodeValue = fresh.nodeValue;
  } else if (old.nodeName !== "FORM") {
    for (const name of old.getAttributeNames()) {
      if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
    }
    for (const { name, value } of fresh.attributes) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    updateChildren(old, fresh);
  }
}

/** @param {Document | null} page */
function show(page) {
  if (!page?.getElementById("content")) {
    trouble = "The console does not answer. If it has stopped, start it again and open its new address.";
    return;
  }
  update(byId("notices"), byId("notices", page));
  if (page.body.dataset.unavailable !== undefined) {
    trouble = "";
    return;
  }
  for (const id of ["heading", "content"]) update(byId(id), byId(id, page));
  [trouble, updatedAt, hasData] = [null, Date.now(), true];
}

function load() {
  const [request, startedAt] = [new XMLHttpRequest(), Date.now()];
  request.open("GET", source ?? "");
  request.responseType = "document";
  request.timeout = TIMEOUT_MS;
  request.onloadend = () => {
    show(request.response);
    const took = Date.now() - startedAt;
    const rest = took > QUICK_MS && trouble === null && Number(period) > 1000 ? took * IDLE_PER_BUSY : 0;
    [dueAt, isLoading] = [startedAt + Math.max(Number(period), rest), false];
    tick();
  };
  isLoading = true;
  request.send();
}

/** @param {HTMLElement} element @param {string} text */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function tick() {
  const now = Date.now();
  if (now >= dueAt && !isLoading && !isPaused && !document.hidden) load();
  const time = new Date(updatedAt).toLocaleTimeString();
  const isOld = trouble !== null || isPaused || now - updatedAt > OLD_AFTER_MS;
  setText(live, isPaused ? `Paused at ${time}` : !hasData ? "No data" : isOld ? `Updated at ${time}` : "Updating");
  live.classList.toggle("old", isOld || !hasData);
  const warning = trouble === null ? "" : `${trouble} ${hasData ? `The data below is from ${time}.` : ""}`.trim();
  setText(byId("old"), warning);
  byId("old").hidden = warning === "";
}

/**
 * What the audit log calls a certificate or token: the first half of its SHA-256.
 * @param {string} text @returns {Promise<string>}
 */
async function credential(text) {
  const pem = /-----BEGIN CERTIFICATE-----([^-]*)-----END/.exec(text);
  const token = /eyJ[\w-]+\.[\w-]+\.[\w-]+/.exec(text);
  if (!pem && !token) {
    if (/^[\w-]{1,64}$/.test(text.trim())) return text.trim();
    const serial = text.trim().replace(/\s+/g, " ");
    if (SERIAL.test(serial)) return serial;
    throw new Error("This is no certificate, token, serial number or jti.");
  }
  const bytes = Uint8Array.from(pem ? atob(pem[1]) : (token?.[0] ?? ""), (letter) => letter.charCodeAt(0));
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes), 0, 16);
  return Array.from(hash, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

document.addEventListener("submit", async (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  const pasted = form.querySelector("textarea");
  if (!pasted) return;
  event.preventDefault();
  try {
    form.credential.value = await credential(pasted.value);
    form.submit();
  } catch (error) {
    pasted.setCustomValidity(/** @type {Error} */ (error).message);
    pasted.reportValidity();
    pasted.oninput = () => pasted.setCustomValidity("");
  }
});

document.addEventListener("click", async ({ target }) => {
  if (target === live) {
    isPaused = !isPaused;
    live.setAttribute("aria-pressed", String(isPaused));
    tick();
  } else if (target instanceof HTMLElement && target.matches(".copy")) {
    await navigator.clipboard.writeText(target.previousElementSibling?.textContent ?? "");
    target.textContent = "Copied";
  }
});

document.addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (event.key === "/" && search && event.target !== search) {
    event.preventDefault();
    search.focus();
  }
});

live.hidden = false;
setInterval(tick, 200);
tick();
