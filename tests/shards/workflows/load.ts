/** A load like TPC-C that comes back after every error, and a client that knows which of its commits were acknowledged. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { tpccMistakesSql, tpccScripts } from "@quorate/lab/load/tpcc.ts";

export const receiptsSql = "CREATE TABLE receipts (n int PRIMARY KEY);";

export class Load {
  readonly errors: string[] = [];
  /** Of an acknowledged commit, since somebody has set it to 0. */
  longestWaitMs = 0;
  #url = "";
  readonly #acknowledged: number[] = [];
  #tried = 0;
  #pgbench: ChildProcess | undefined;
  #over = new AbortController();
  #running: Promise<unknown> = Promise.resolve();
  readonly #program: string;
  readonly #scripts: string[];

  /** `dir`: for pgbench's scripts. */
  constructor(bin: string, dir: string) {
    this.#program = path.join(bin, "pgbench");
    this.#scripts = Object.entries(tpccScripts).flatMap(([name, [weight, text]]) => {
      writeFileSync(path.join(dir, name), text);
      return ["-f", `${path.join(dir, name)}@${weight}`];
    });
  }

  async start(url: string): Promise<void> {
    await this.stop();
    this.#url = url;
    this.#over = new AbortController();
    const { signal } = this.#over;
    const repeat = async (work: () => Promise<unknown>): Promise<void> => {
      while (!signal.aborted) {
        await work().catch((error: unknown) => {
          this.errors.push(messageOf(error));
          return sleep(100);
        });
      }
    };
    this.#running = Promise.all([repeat(() => this.#bench(signal)), repeat(() => this.#receipts(signal))]);
    await this.progress();
  }

  /** pgbench ends a client at its first error, and with this option itself. */
  async #bench(signal: AbortSignal): Promise<void> {
    const options = [
      "-n",
      "-M",
      "prepared",
      "-c",
      "3",
      // It waits for each Parse. While a switch holds that client, the others of its thread couldn't commit.
      "--jobs=3",
      "-R",
      "10",
      "-T",
      "86400",
      "--exit-on-abort",
      "--verbose-errors",
    ];
    const child = spawn(this.#program, [...options, ...this.#scripts, this.#url], {
      stdio: ["ignore", "ignore", "pipe"],
    });
    this.#pgbench = child;
    child.stderr.on("data", (text) => signal.aborted || this.errors.push(String(text)));
    await once(child, "close");
    await sleep(100);
  }

  #receipts(signal: AbortSignal): Promise<void> {
    return withClient(this.#url, async (client) => {
      for (; !signal.aborted; await sleep(20)) {
        const [n, sinceMs] = [++this.#tried, performance.now()];
        await client.query("INSERT INTO receipts VALUES ($1)", [n]);
        this.#acknowledged.push(n);
        this.longestWaitMs = Math.max(this.longestWaitMs, performance.now() - sinceMs);
      }
    });
  }

  async progress(): Promise<void> {
    const wanted = this.#acknowledged.length + 5;
    const seen = (): string => this.errors.slice(-3).join("; ");
    await poll(() => this.#acknowledged.length >= wanted, { what: "more commits", timeoutMs: 120_000, seen });
  }

  async stop(): Promise<void> {
    this.#over.abort();
    this.#pgbench?.kill();
    await this.#running;
  }

  /** What is wrong with the database there. It may be in use. */
  mistakes(url = this.#url): Promise<string[]> {
    const acknowledged = [...this.#acknowledged];
    return withClient(url, async (client) => {
      const { rows } = await client.query(tpccMistakesSql);
      const stored = (await client.query("SELECT n FROM receipts")).rows.map(({ n }) => n);
      const found = new Set(stored);
      return [
        ...rows.map(({ mistake }) => mistake),
        ...acknowledged.filter((n) => !found.has(n)).map((n) => `receipt ${n} is lost`),
        ...(found.size < stored.length ? ["a receipt is there twice"] : []),
      ];
    });
  }
}
