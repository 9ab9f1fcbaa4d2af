// Uses `chancery console` in Chromium.
//
//   pages URL [FOLDER]   follows links to every kind of page, checks each, and prints their text; saves
//                        screenshots in FOLDER
//   kill URL PID         kills a node, and prints how long the open cluster page takes to show that
//   trace URL FILE       pastes a certificate and its serial number, and prints their traces
//   open URL COMMAND     opens the first audit event, runs a shell command that adds more than a page of others, and
//                        prints the row that is then open

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";

import axe from "axe-core";
import { chromium } from "playwright-core";

/** The page updates every second. One update may have begun before the node was killed. */
const UPDATES_MAX = 3;
const VIEWS = [
  { name: "light", colorScheme: "light", width: 1280 },
  { name: "dark", colorScheme: "dark", width: 1280 },
  { name: "narrow", colorScheme: "light", width: 400 },
];
/** Each is just above a width at which the layout changes, or is half of a common screen. */
const WIDTHS = [640, 793, 840, 1017, 1089, 1249];

const [command, url, argument] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
  args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"],
});
try {
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("dialog", (dialog) => problems.push(`a script ran: ${dialog.message()}`));
  page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || problems.push(`it loads ${request.url()}`));
  await { pages, kill, trace, open }[command](page);
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}

async function pages(page) {
  const kindOf = (link) => new URL(link).pathname.split("/").pop() + (link.includes("task=") ? "-task" : "");
  const found = new Map([["estate", url]]);
  for (const [kind, link] of found) {
    const query = kind === "agent" ? "&selector=unix:uid:4242&selector=unix:user:%3Cimg+src%3Dx%3E" : "";
    assert.equal((await page.goto(link + query)).status(), 200, kind);
    await page.getByText("Loading…").first().waitFor({ state: "detached" });
    console.log(`== ${kind}\n${await page.locator("body").innerText()}`);
    await check(page, kind);
    for (const other of await page.locator("nav a, #content a").evaluateAll((links) => links.map((a) => a.href))) {
      if (!found.has(kindOf(other))) found.set(kindOf(other), other);
    }
  }

  await page.goto(found.get("identities"));
  await page.keyboard.press("/");
  await page.keyboard.type('"><img src=x>');
  await page.keyboard.press("Enter");
  await page.getByText("No entry contains this text").waitFor();
  await check(page, "search");
}

async function check(page, kind) {
  assert.equal(await page.locator("main :is(img, script, iframe, i)").count(), 0, `${kind}: text became markup`);
  await page.evaluate(axe.source);
  for (const { name, colorScheme, width } of VIEWS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    if (argument) await page.screenshot({ path: `${argument}/${kind}-${name}.png`, fullPage: true, caret: "initial" });
    const { violations } = await page.evaluate(() => globalThis.axe.run({ preload: false }));
    const texts = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}: ${nodes[0].failureSummary}`);
    assert.deepEqual(texts, [], `${kind}, ${name}: ${texts}`);
    await checkWidth(page, kind, width);
  }
  for (const width of WIDTHS) await checkWidth(page, kind, width);
}

async function checkWidth(page, kind, width) {
  await page.setViewportSize({ width, height: 800 });
  const tooWide = await page.locator("html, section, .figures > div").evaluateAll((boxes) => {
    return boxes.filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.innerText.slice(0, 60));
  });
  assert.deepEqual(tooWide, [], `${kind} overflows at ${width} pixels: ${tooWide}`);
}

async function kill(page) {
  await page.goto(`${url}1/cluster`);
  const silent = page.locator("td .badge", { hasText: "no answer" });
  await page.locator("td b", { hasText: "leader" }).waitFor();
  assert.equal(await silent.count(), 0);
  let updates = 0;
  page.on("response", () => updates++);
  const killedAt = Date.now();
  process.kill(Number(argument), "SIGKILL");
  await silent.waitFor();
  assert.ok(updates <= UPDATES_MAX, `it took ${updates} updates`);
  console.log(`shown after ${Date.now() - killedAt} ms`);

  await page.goto(url);
  const health = page.locator(".figures > div").first();
  await health.getByText("1 server unreachable").waitFor();
  await health.getByText(/2 of 3 servers ready, node \d is the leader/).waitFor();

  await page.context().setOffline(true);
  await page.getByText(/The console does not answer.*The data below is from/).waitFor();
}

async function trace(page) {
  const pem = readFileSync(argument, "utf8");
  const serial = new X509Certificate(pem).serialNumber;
  for (const pasted of [pem, `serial=${serial}\n`, `Serial Number:\n    ${serial.match(/../g).join(":")}`]) {
    await page.goto(`${url}1/audit`);
    await page.locator("textarea").fill(pasted);
    await page.getByRole("button", { name: "Trace" }).click();
    console.log(await page.locator("ol.trace").innerText());
    if (pasted === pem) assert.match(page.url(), /\?credential=[0-9a-f]{32}$/);
  }
}

async function open(page) {
  await page.goto(`${url}1/audit`);
  const row = page.locator("tr", { has: page.locator("details[open]") });
  await page.locator(".events summary").first().click();
  const before = await row.textContent();
  execSync(argument);
  await page.locator("tr.gone").waitFor();
  assert.equal(await row.textContent(), before);
  console.log(before);

  await row.locator("summary").click();
  await page.locator("tr.gone").waitFor({ state: "detached" });
}
