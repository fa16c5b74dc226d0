// Headless Chromium, and the checks that every page must pass.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { createRequire } from "node:module";
import path from "node:path";
import { fileURLToPath } from "node:url";

const DESKTOP = { width: 1360, height: 800 };
const PHONE = { width: 390, height: 800 };
const NAMES = ["chromium", "chromium-browser", "google-chrome"];
// Playwright sets most of these too. The test must not depend on that.
const OFFLINE = [
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-domain-reliability",
  "--disable-sync",
  "--no-pings",
  "--no-proxy-server",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

// Installs the pinned packages in `folder`, unless they are there, and returns a function that loads them.
function install(folder) {
  const here = path.dirname(fileURLToPath(import.meta.url));
  const [wanted, installed] = [fs.readFileSync(path.join(here, "package-lock.json")), path.join(folder, "installed.json")];
  if (!fs.existsSync(installed) || !wanted.equals(fs.readFileSync(installed))) {
    for (const file of ["package.json", "package-lock.json"]) fs.copyFileSync(path.join(here, file), path.join(folder, file));
    execFileSync("npm", ["ci", "--ignore-scripts", "--no-audit", "--no-fund"], { cwd: folder, stdio: "inherit" });
    fs.writeFileSync(installed, wanted);
  }
  return createRequire(path.join(folder, "package.json"));
}

export class Browser {
  // What must never happen on any page. The test fails at its end if this has an entry.
  problems = [];

  static async launch(folder) {
    const candidates = process.env.PATH.split(path.delimiter).flatMap((place) => NAMES.map((name) => path.join(place, name)));
    const executablePath = candidates.find((file) => fs.existsSync(file));
    assert(executablePath, "Chromium is not on PATH; Debian's package is `chromium`");
    const [require, browser] = [install(folder), new Browser()];
    browser.axe = require("axe-core").source;
    browser.screenshots = path.join(folder, "screenshots");
    fs.rmSync(browser.screenshots, { recursive: true, force: true });
    // Chromium refuses to use its sandbox as root.
    const chromiumSandbox = process.getuid() !== 0;
    browser.chromium = await require("playwright-core").chromium.launch({ executablePath, chromiumSandbox, args: OFFLINE });
    return browser;
  }

  // A tab with cookies of its own. It may talk only to `origin`.
  async open(origin, options = {}) {
    const permissions = ["clipboard-read", "clipboard-write"];
    const context = await this.chromium.newContext({ baseURL: origin, viewport: DESKTOP, permissions, ...options });
    const page = await context.newPage();
    page.setDefaultTimeout(30_000);
    const report = (problem) => this.problems.push(`${page.url()}: ${problem}`);
    context.on("request", (request) => new URL(request.url()).origin === origin || report(`requested ${request.url()}`));
    page.on("pageerror", (error) => report(`script error: ${error}`));
    page.on("dialog", (dialog) => (report(`dialog: ${dialog.message()}`), dialog.dismiss()));
    // Chromium reports violations of the content security policy here. Error pages and killed nodes are expected.
    const isExpected = (message) => message.text().startsWith("Failed to load resource");
    page.on("console", (message) => message.type() === "error" && !isExpected(message) && report(message.text()));
    return page;
  }

  // Checks the present page in light and dark and on a phone, and saves a screenshot of each.
  async inspect(page, name) {
    const report = (problem) => this.problems.push(`${name}: ${problem}`);
    if ((await page.locator("[data-level]").count()) !== 1) report("it has no verdict");
    await page.evaluate(this.axe);
    for (const [look, colorScheme, size] of [["dark", "dark", DESKTOP], ["phone", "light", PHONE], ["light", "light", DESKTOP]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(size);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      if (width > size.width) report(`${look}: the page is ${width} px wide`);
      if (look !== "phone") {
        const { violations } = await page.evaluate(() => axe.run({ preload: false, resultTypes: ["violations"] }));
        for (const { id, impact, nodes } of violations) {
          const found = `${look}: ${impact} violation of ${id}: ${nodes[0].html.slice(0, 160)}`;
          if (["serious", "critical"].includes(impact)) report(found);
          else console.log(`    note: ${name}: ${found}`);
        }
      }
      // Hiding the caret would need an inline style.
      await page.screenshot({ path: path.join(this.screenshots, `${name}-${look}.png`), fullPage: true, caret: "initial" });
    }
  }
}
