// Tests the console in headless Chromium, on real clusters. The command line verifies each change.
//
// Usage: node scenarios.mjs PROGRAMS FOLDER [SCENARIO...]
//   PROGRAMS  the folder with tidelog and tidelogd
//   FOLDER    gets the packages, the screenshots and the logs of the nodes

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import { Browser } from "./browser.mjs";
import { Cluster } from "./cluster.mjs";

// An open page must show what has happened within this time.
const SHOWN = { timeout: 5000 };
const HOSTILE = `</pre><img src="//evil.example/x" onerror="alert(1)"><script>alert(2)</script>\u202egpj.exe\u001b[31m`;

const [programs, folder] = process.argv.slice(2, 4).map((place) => path.resolve(place));
fs.mkdirSync(folder, { recursive: true });
const browser = await Browser.launch(folder);

const link = (page, name) => page.getByRole("main").getByRole("link", { name, exact: true }).first().click();
const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
const shows = (page, text, options) => page.getByRole("main").getByText(text).first().waitFor(options);
const level = (page, name, options) => page.locator(`[data-stream=live] [data-level="${name}"]`).waitFor(options);
const live = (page) => page.locator("[data-stream=live]").waitFor();
const has = (value, text) => JSON.stringify(value).includes(text);

async function fill(page, fields) {
  for (const [label, value] of Object.entries(fields)) await page.getByLabel(label, { exact: true }).fill(value);
}

async function visit(page, address, name) {
  assert.equal((await page.goto(address)).status(), 200, address);
  await browser.inspect(page, name);
}

async function prepare(cluster) {
  fs.mkdirSync(path.join(cluster.root, "archive"));
  await cluster.up("--archive", `file://${cluster.root}/archive`);
  await cluster.json("channel", "create", "orders", "--partitions", 3, "--retention-age", "7d");
  await cluster.json("channel", "create", "audit", "payments");
  await cluster.run(["produce", "audit"], { input: Array.from({ length: 120 }, (_, n) => `entry ${n}\n`).join("") });
  for (const [group, channel] of [["billing", "orders"], ["archiver", "audit"], [HOSTILE, "audit"]]) {
    await cluster.json("group", "reset", group, "--channel", channel, "--to", "earliest", "--apply");
  }
  await cluster.json("backup", "--name", "monday");
  cluster.startLoad("orders");
}

async function channels(cluster, page) {
  await visit(page, "/console/channels", "channels");
  await link(page, "Create a channel");
  await fill(page, { Name: "in voices", Partitions: "2", Settings: "segment.ms=600000" });
  await press(page, "Create the channel");
  await page.getByRole("main").getByRole("alert").waitFor();
  await browser.inspect(page, "create-channel");
  await fill(page, { Name: "invoices" });
  await press(page, "Create the channel");
  await shows(page, "The channel is created.");
  const described = () => cluster.json("channel", "describe", "invoices");
  assert.equal((await described()).partitions.length, 2);
  assert(has(await described(), "600000"));

  await link(page, "Configure");
  await fill(page, { "retention.ms": "86400123", "segment.ms": "", Partitions: "3" });
  await browser.inspect(page, "configure-channel");
  await press(page, "Review the changes");
  await shows(page, "A lower limit takes effect at once.");
  await browser.inspect(page, "review");
  assert(!has(await described(), "86400123"));
  await press(page, "Apply the changes");
  await shows(page, "The channel is changed.");
  assert.equal((await described()).partitions.length, 3);
  assert(has(await described(), "86400123") && !has(await described(), "600000"));

  await link(page, "Delete");
  await fill(page, { "Type the name of the channel": "invoices" });
  await browser.inspect(page, "delete-channel");
  await press(page, "Delete the channel");
  await shows(page, "The channel is deleted.");
  assert(!has(await cluster.json("channel", "list"), "invoices"));

  await link(page, "orders");
  await page.locator("#partitions").getByText("equal", { exact: true }).nth(2).waitFor();
  await browser.inspect(page, "channel");
}

async function records(cluster, page) {
  await page.goto("/console/produce?name=payments");
  await fill(page, { Key: HOSTILE, Value: `first line\n${HOSTILE}`, Headers: `trace=${HOSTILE}` });
  await browser.inspect(page, "produce");
  await press(page, "Append the record");
  await shows(page, "The record is appended.");
  const record = await cluster.json("consume", "payments");
  assert.deepEqual([record.key, record.value], [HOSTILE, `first line\n${HOSTILE}`]);
  assert(has(record.headers, "trace"));
  await browser.inspect(page, "record");
  await link(page, "As bytes");
  await shows(page, "66 69 72 73 74");
  await browser.inspect(page, "record-bytes");

  await page.goto("/console/records?name=payments");
  await link(page, "Live tail");
  await live(page);
  await fill(page, { "Key or value contains": "half a word" });
  await cluster.run(["produce", "payments"], { input: `tailed ${HOSTILE}\n` });
  await shows(page, "tailed </pre><img", SHOWN);
  assert.equal(await page.locator("main img, main script").count(), 0);
  assert(!(await page.getByRole("main").textContent()).includes("\u202e"));
  assert.equal(await page.locator(":focus").inputValue(), "half a word");
  await browser.inspect(page, "tail");

  await page.goto("/console/records?name=audit");
  await fill(page, { "Key or value contains": "entry 11" });
  await press(page, "Show");
  await shows(page, "Searched 120 offsets");
  assert.equal(await page.locator(".records > li").count(), 11);
  for (const [from, first] of [["70", "entry 70"], ["1h", "entry 0"], ["", "entry 119"]]) {
    await page.goto(`/console/records?name=audit&from=${from}`);
    assert.equal(await page.locator(".records pre").first().textContent(), first);
  }
  await visit(page, "/console/records?name=orders&format=json&search=c-37%22", "records");
}

async function groups(cluster, page) {
  await page.goto("/console/groups");
  await shows(page, "archiver");
  await browser.inspect(page, "groups");
  await link(page, "archiver");
  await link(page, "Reset offsets");
  await fill(page, { "Continue at": "100" });
  await press(page, "Preview");
  await shows(page, "skips 100");
  await browser.inspect(page, "reset-group");
  const committed = async () => (await cluster.json("group", "describe", "archiver")).partitions[0].committed;
  assert.equal(await committed(), 0);
  await press(page, "Set these offsets");
  await shows(page, "The offsets are set.");
  assert.equal(await committed(), 100);
  await link(page, "Delete");
  await browser.inspect(page, "delete-group");
  await press(page, "Delete the consumer group");
  await shows(page, "The consumer group is deleted.");
  assert(!has(await cluster.json("group", "list"), "archiver"));
  await visit(page, "/console/group?name=billing", "group");
}

async function shareGroups(cluster, page) {
  const work = (code, count) => cluster.run(["work", "images", "--group", "resize", "--max", count, "--", "sh", "-c", `exit ${code}`]);
  await cluster.json("channel", "create", "images", "--partitions", 2);
  await cluster.run(["produce", "images"], { input: Array.from({ length: 40 }, (_, n) => `${n}.png\n`).join("") });
  await work(0, 2);
  await page.goto("/console/groups");
  await page.getByRole("row", { name: /^resize images 38 0 0 0 0 .* not stuck 0$/ }).waitFor();
  await link(page, "resize");
  await cluster.json("group", "configure", "resize", "--set", "errors.deadletterqueue.topic.name=broken-images");
  await work(65, 1);
  await shows(page, "dead letters wait");
  await level(page, "healthy");
  await browser.inspect(page, "share-group");
  await visit(page, "/console/groups", "share-groups");
  await cluster.json("channel", "create", "broken-images");
  await page.getByRole("row", { name: /^resize images 37 0 0 0 0 .* not stuck 1$/ }).waitFor();
  await deadLetters(cluster, page);
}

async function deadLetters(cluster, page) {
  const group = () => cluster.json("group", "describe", "resize");
  await cluster.run(["work", "images", "--group", "resize", "--max", 3, "--", "sh", "-c", 'echo "$0" >&2; exit 65', HOSTILE]);
  await page.getByRole("row", { name: /^resize images 34 0 0 0 0 .* not stuck 4$/ }).waitFor();
  await link(page, "resize");
  await shows(page, "onerror");
  await browser.inspect(page, "dead-letters");
  for (const [verb, left, message] of [["Retry", 3, "back in their queues"], ["Discard", 2, "are discarded"]]) {
    await page.getByRole("link", { name: new RegExp(`^${verb} images/`) }).first().click();
    await browser.inspect(page, `${verb.toLowerCase()}-dead-letters`);
    await press(page, `${verb} the dead letter`);
    await shows(page, message);
    assert.equal((await group()).dead_letters, left);
  }
  await link(page, "Retry all");
  await press(page, "Retry all dead letters");
  await shows(page, "The group has no dead letters.");
  const { waiting, discarded } = await group();
  assert.deepEqual([waiting, discarded], [3, 1]);
}

async function keyboard(cluster, page) {
  await page.goto("/console/channels");
  await live(page);
  await page.keyboard.press("Tab");
  assert.equal(await page.locator(":focus").textContent(), "Skip to the content");
  await page.keyboard.press("Enter");
  await page.keyboard.press("Tab");
  assert.equal(await page.locator(":focus").textContent(), "Create a channel");
  await page.getByRole("link", { name: "orders" }).focus();
  await cluster.json("channel", "create", "alerts");
  await shows(page, "alerts");
  assert.equal(await page.locator(":focus").textContent(), "orders", "an update has moved the focus");
}

async function withoutScript(cluster) {
  const page = await browser.open(cluster.origin(1), { javaScriptEnabled: false });
  await page.goto("/console/create-channel");
  await fill(page, { Name: "plain" });
  await press(page, "Create the channel");
  await shows(page, "The channel is created.");
  assert.match(await page.locator("#indicator").textContent(), /^As of/);
  assert(has(await cluster.json("channel", "list"), "plain"));
  await page.context().close();
}

async function otherPages(cluster, page) {
  await visit(page, "/console/backups", "backups");
  await shows(page, "monday");
  await visit(page, "/console/events", "events");
  await shows(page, "invoices");
  assert.equal((await page.goto("/console/channel?name=gone")).status(), 404);
  await browser.inspect(page, "error");
  await page.goto("/");
  await level(page, "healthy");
  await page.locator(".plot polyline[stroke='#000001']").nth(3).waitFor({ state: "attached" });
  await browser.inspect(page, "overview");
}

async function killAndReplace(cluster) {
  const victim = (await cluster.health()).groups.find((group) => group.group === 0).leader;
  const [overview, repairs, doomed] = await Promise.all(
    [(victim + 1) % 3, (victim + 2) % 3, victim].map((node) => browser.open(cluster.origin(node))),
  );
  await Promise.all([overview.goto("/"), repairs.goto("/console/repairs"), doomed.goto("/")]);
  await Promise.all([overview, repairs, doomed].map((page) => level(page, "healthy")));
  const row = overview.getByRole("row").filter({ hasText: cluster.nodes[victim].admin });
  const killed = Date.now();
  process.kill(cluster.nodes[victim].pid, "SIGKILL");
  await Promise.all([row.getByText("down", { exact: true }).waitFor(SHOWN), doomed.locator("#stale").getByText("Not live").waitFor(SHOWN)]);
  console.log(`    the open page showed the dead leader after ${Date.now() - killed} ms`);
  assert.match(await doomed.title(), /^not live/);
  await browser.inspect(doomed, "stale");

  await level(overview, "degraded");
  await overview.getByText("Evidence").first().click();
  const before = await row.textContent();
  await row.filter({ hasNotText: before }).waitFor();
  assert.equal(await overview.locator("details[open]").count(), 1, "an update has closed the evidence");
  await overview.reload();
  await browser.inspect(overview, "overview-degraded");
  await browser.inspect(repairs, "repairs-degraded");

  await cluster.json("cluster", "replace-node", "--dir", cluster.dir, victim);
  const replaced = Date.now();
  await Promise.all([
    row.getByText("up", { exact: true }).waitFor(SHOWN),
    level(overview, "healthy", SHOWN),
    repairs.locator("#events").getByRole("cell", { name: "repair", exact: true }).first().waitFor(SHOWN),
  ]);
  console.log(`    the open pages showed the replaced node after ${Date.now() - replaced} ms`);
  await level(doomed, "healthy");
  await browser.inspect(repairs, "repairs");
  await Promise.all([overview, repairs, doomed].map((page) => page.context().close()));
}

async function loss(cluster) {
  cluster.load.kill();
  await cluster.json("channel", "create", "scratch", "--replicas", 1);
  await cluster.run(["produce", "scratch"], { input: "the only copy\n" });
  const holder = (await cluster.health()).groups.find((group) => group.voters.length === 1).voters[0];
  const page = await browser.open(cluster.origin((holder + 1) % 3));
  await page.goto("/");
  await cluster.json("cluster", "replace-node", "--force", "--dir", cluster.dir, holder);
  await level(page, "data lost");
  await shows(page, "Acknowledge this loss");
  await browser.inspect(page, "overview-lost");
  await page.getByRole("button", { name: "Copy" }).first().click();
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /^tidelog /);
  const open = async () => (await cluster.health()).findings.filter((finding) => finding.loss !== null).length;
  const before = await open();
  await link(page, "Acknowledge this loss");
  await browser.inspect(page, "acknowledge");
  await press(page, "Acknowledge the loss");
  await shows(page, "The loss is acknowledged.");
  // Each node keeps its verdict for a second.
  const deadline = Date.now() + SHOWN.timeout;
  while ((await open()) === before) assert(Date.now() < deadline, "the loss is still open");
  await page.context().close();
}

async function noMajority(cluster, page) {
  await cluster.up();
  await page.goto("/");
  await live(page);
  for (const node of [1, 2]) process.kill(cluster.nodes[node].pid, "SIGKILL");
  await page.locator("#nodes").getByText("down", { exact: true }).nth(1).waitFor(SHOWN);
  await shows(page, "No majority confirms");
  await visit(page, "/", "overview-no-majority");
  await visit(page, "/console/channels", "channels-no-majority");
}

async function prepareLogin(cluster) {
  await cluster.up("--kafka-tls", "--nodes", 1);
  await cluster.json("channel", "create", "private");
  await cluster.run(["produce", "private"], { input: "a secret record\n" });
  await cluster.run(["user", "set", "ops", "--password-file", "-"], { input: "correct horse\n" });
  for (const resource of ["cluster", "channel:*"]) await cluster.json("acl", "add", "user:ops", "all", resource);
}

async function logIn(cluster, page) {
  assert.equal((await page.goto("/")).status(), 200);
  assert.equal((await page.goto("/console/records?name=private")).status(), 401);
  await fill(page, { User: "ops", Password: "wrong" });
  await press(page, "Log in");
  await shows(page, "the password is wrong");
  await browser.inspect(page, "login");
  await fill(page, { Password: "correct horse" });
  await page.keyboard.press("Enter");
  await shows(page, "a secret record");
}

async function access(cluster, page) {
  await page.goto("/console/access");
  await link(page, "Add a user");
  await fill(page, { Name: "alice", Password: "first", "Password again": "first" });
  await browser.inspect(page, "set-user");
  await press(page, "Add the user");
  await shows(page, "The user has the new password.");
  assert(has(await cluster.json("user", "list"), "alice"));
  await link(page, "Add a permission");
  await fill(page, { Principal: "user:alice", Resource: "channel:orders-*" });
  for (const operation of ["read", "write"]) await page.getByLabel(operation, { exact: true }).check();
  await browser.inspect(page, "allow");
  await press(page, "Add the permission");
  await shows(page, "The permission is added.");
  await browser.inspect(page, "access");
  assert.match(await cluster.run(["acl", "list"]), /user:alice +read,write +channel:orders-\*/);
  await page.getByRole("link", { name: /^Withdraw.*alice/ }).click();
  await page.getByLabel("read", { exact: true }).uncheck();
  await browser.inspect(page, "withdraw");
  await press(page, "Withdraw the permission");
  await shows(page, "The permission is withdrawn.");
  assert.match(await cluster.run(["acl", "list"]), /user:alice +read +channel:orders-\*/);
  await link(page, "Quotas");
  await link(page, "Add a quota");
  await fill(page, { User: "alice", Writing: "1048576" });
  await browser.inspect(page, "set-quota");
  await press(page, "Add the quota");
  await shows(page, "The quota is set.");
  await browser.inspect(page, "quotas");
  await page.getByRole("link", { name: /^Change.*alice/ }).click();
  await fill(page, { Reading: "2048" });
  await press(page, "Change the quota");
  await shows(page, "The quota is set.");
  assert.match(await cluster.run(["quota", "list"]), /alice +- +1048576 +2048/);
  await page.getByRole("link", { name: /^Remove.*alice/ }).click();
  await press(page, "Remove the quota");
  await shows(page, "The quota is removed.");
  await page.goto("/console/access");
  await page.getByRole("link", { name: /^Change the password.*alice/ }).click();
  await fill(page, { Password: "second", "Password again": "second" });
  await press(page, "Change the password");
  await shows(page, "The user has the new password.");

  const alice = await browser.open(cluster.origin(0));
  await alice.goto("/console/login");
  await fill(alice, { User: "alice", Password: "second" });
  await press(alice, "Log in");
  await level(alice, "unknown");
  await browser.inspect(alice, "overview-limited");
  assert.equal((await alice.goto("/console/records?name=private")).status(), 403);
  await alice.context().close();

  await page.getByRole("link", { name: /^Remove.*alice/ }).click();
  await browser.inspect(page, "remove-user");
  await press(page, "Remove the user");
  await shows(page, "The user is removed.");
  assert(!has(await cluster.json("user", "list"), "alice"));
}

async function logOut(cluster, page) {
  const tail = await page.context().newPage();
  await tail.goto("/console/records?name=private&follow=on");
  await live(tail);
  await page.goto("/");
  await press(page, "Log out");
  await page.getByRole("link", { name: "Log in" }).waitFor();
  await cluster.run(["produce", "private"], { input: "after the logout\n" });
  await shows(tail, "this request needs a login");
  assert.equal(await tail.getByText("after the logout").count(), 0);
  assert.equal((await page.goto("/console/access")).status(), 401);
}

const SCENARIOS = {
  cluster: [prepare, channels, records, groups, shareGroups, keyboard, withoutScript, otherPages, killAndReplace, loss, noMajority],
  login: [prepareLogin, logIn, access, logOut],
};

async function fail(name, error) {
  console.log(`    ${error.message}`);
  browser.problems.push(`${name}: ${error.stack}`);
  for (const [number, open] of browser.chromium.contexts().flatMap((context) => context.pages()).entries()) {
    const file = path.join(browser.screenshots, `failed-${name}-${number}.png`);
    await open.screenshot({ path: file, fullPage: true, caret: "initial" }).catch(({ message }) => console.log(message));
  }
}

async function run(name) {
  const [[start, ...steps], cluster] = [SCENARIOS[name], new Cluster(programs)];
  let page;
  try {
    await start(cluster);
    page = await browser.open(cluster.origin(0));
    for (const step of steps) {
      console.log(`${name}: ${step.name}`);
      // The later steps still run, so that one run reports every failure.
      await step(cluster, page).catch((error) => fail(step.name, error));
      // Its stream would slow down the steps that use other tabs.
      await page.goto("about:blank");
    }
  } catch (error) {
    await fail(name, error);
  } finally {
    await Promise.all(browser.chromium.contexts().map((context) => context.close()));
    await cluster.remove(path.join(folder, name));
  }
}

try {
  const chosen = process.argv.length > 4 ? process.argv.slice(4) : Object.keys(SCENARIOS);
  for (const name of chosen) assert(name in SCENARIOS, `there is no scenario ${name}, only ${Object.keys(SCENARIOS)}`);
  for (const name of chosen) await run(name);
} finally {
  await browser.chromium.close();
}
for (const problem of browser.problems) console.error(`FAILED ${problem}`);
console.log(`${browser.problems.length} problems; the screenshots are in ${browser.screenshots}`);
process.exitCode = browser.problems.length > 0 ? 1 : 0;
