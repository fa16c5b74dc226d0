// A cluster of real processes, and the command line as an independent view of it.

import { spawn } from "node:child_process";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";

export class Cluster {
  constructor(programs) {
    this.tidelog = path.join(programs, "tidelog");
    this.root = fs.mkdtempSync(path.join(os.tmpdir(), "console-"));
    this.dir = path.join(this.root, "cluster");
  }

  async up(...flags) {
    this.nodes = (await this.json("up", "--dir", this.dir, ...flags)).nodes;
  }

  // Stops the nodes, and keeps only their logs, in files whose paths begin with `logs`.
  async remove(logs) {
    this.load?.kill();
    await this.run(["down", "--dir", this.dir]).catch((error) => console.error(error.message));
    for (const { id, log } of this.nodes ?? []) fs.copyFileSync(log, `${logs}-node-${id}.log`);
    fs.rmSync(this.root, { recursive: true, force: true });
  }

  origin(node) {
    return `http://${this.nodes[node].admin}`;
  }

  start(words) {
    const child = spawn(this.tidelog, words.map(String), { env: { ...process.env, TIDELOG_PROFILE: path.join(this.dir, "client.toml") } });
    // The exit code reports a command that ends before it has read its input.
    child.stdin.on("error", () => {});
    return child;
  }

  // Runs a command, and returns its output. `codes` are the exit codes that are no failure.
  run(words, { input = "", codes = [0] } = {}) {
    const child = this.start(words);
    const [out, errors] = [[], []];
    child.stdout.on("data", (bytes) => out.push(bytes));
    child.stderr.on("data", (bytes) => errors.push(bytes));
    child.stdin.end(input);
    return new Promise((resolve, reject) => {
      child.on("error", reject);
      child.on("close", (code) => {
        if (codes.includes(code)) resolve(Buffer.concat(out).toString());
        else reject(new Error(`tidelog ${words.join(" ")}: exit code ${code}: ${Buffer.concat(errors)}`));
      });
    });
  }

  async json(...words) {
    return JSON.parse(await this.run([...words, "--json"]));
  }

  // The exit code of `tidelog health` says the level, so each is allowed.
  async health() {
    return JSON.parse(await this.run(["health", "--json"], { codes: [0, 4, 5, 6] }));
  }

  // Writes and reads orders at a rate that goes up and down, so that the plots have something to show.
  startLoad(channel) {
    const [producer, consumer] = [this.start(["produce", channel]), this.start(["consume", channel, "--follow", "--partition", 0])];
    for (const child of [producer, consumer]) [child.stdout, child.stderr].forEach((pipe) => pipe.resume());
    let order = 0;
    const timer = setInterval(() => {
      const count = Math.round(60 + 25 * Math.sin(Date.now() / 20_000) + 15 * Math.sin(Date.now() / 7000));
      const line = () => JSON.stringify({ order: ++order, customer: `c-${(order * 37) % 500}`, cents: (order * 7919) % 20_000 });
      producer.stdin.write(Array.from({ length: count }, line).join("\n") + "\n");
    }, 250);
    this.load = { kill: () => (clearInterval(timer), producer.kill("SIGKILL"), consumer.kill("SIGKILL")) };
  }
}
