/** What the trial needs to know about an application, and the helpers that all drivers use. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, existsSync, openSync, readFileSync } from "node:fs";
import { mkdir, mkdtemp, rename, rm } from "node:fs/promises";
import path from "node:path";
import { cacheRoot, poll, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";

export const timeoutMs = 900_000;

/** An answer of the application, without the ids and times that differ between two installations. */
export type Step = { readonly name: string; readonly result: unknown };

/** A directory for an installation's files, and the connection string of its database. */
export type Site = { readonly dir: string; readonly url: string };

export interface Driver {
  /** Runs the migrations of the release in the directory `release`, and starts it with its background workers. */
  start(release: string): Promise<void>;
  /** Adds tenants, works with old and new ones, and deletes one. It rejects if a request fails unexpectedly. */
  play(round: number): Promise<Step[]>;
  stop(): Promise<void>;
  /** Runs the tests that the release ships, which may destroy its data. Each result is "ok", "failed" or "skipped". */
  runOwnTests?(release: string): Promise<Step[]>;
}

export type Application = {
  /** Also the name of its database. */
  readonly name: string;
  readonly versions: { readonly earlier: string; readonly later: string };
  /** Whether it begins on another server, instead of in the cluster. */
  readonly isImported: boolean;
  /** `count` is a query whose result the upgrade must raise by `atLeast`. */
  readonly migrations: { readonly count: string; readonly atLeast: number };
  readonly plan: {
    readonly options: readonly string[];
    readonly tenants: string;
    readonly tables: Readonly<Record<string, { readonly key: string }>>;
  };
  /** After the upgrade, these tables must have rows on every shard. */
  readonly spreadTables: readonly string[];
  /** The messages of errors that it provokes on purpose, but only if its own threads happen to meet. */
  readonly races?: RegExp;
  install(version: string, dir: string): Promise<unknown>;
  driverAt(site: Site): Driver;
};

/** Returns the directory of a release, which is installed into the build cache when it is first needed. */
export async function ensureInstalled({ name, install }: Application, version: string): Promise<string> {
  const dir = path.join(cacheRoot(), "applications", `${name}-${version}`);
  if (!existsSync(dir)) {
    await mkdir(path.dirname(dir), { recursive: true });
    const partial = await mkdtemp(`${dir}.`);
    try {
      await install(version, partial);
      await rename(partial, dir);
    } finally {
      await rm(partial, { recursive: true, force: true });
    }
  }
  return dir;
}

export const pipInstall = (dir: string, ...packages: string[]): Promise<unknown> =>
  run("python3", ["-m", "pip", "install", "-q", "--no-compile", "--target", dir, ...packages], { timeoutMs });

/** A program that runs in the background, and writes to a log in its site's directory. */
export class Service {
  readonly #child: ChildProcess;
  readonly #log: string;
  readonly #url: string;

  constructor({ dir, url }: Site, program: string, args: readonly string[], env: NodeJS.ProcessEnv) {
    this.#url = url;
    this.#log = path.join(dir, "log");
    const log = openSync(this.#log, "a");
    this.#child = spawn(program, args, {
      cwd: dir,
      env: { ...process.env, ...env },
      stdio: ["ignore", log, log],
    });
    closeSync(log);
  }

  get #hasEnded(): boolean {
    return this.#child.exitCode !== null || this.#child.signalCode !== null;
  }

  async waitFor(what: string, isDone: () => Promise<boolean>): Promise<void> {
    const seen = () => readFileSync(this.#log, "utf8").slice(-3_000);
    const probe = () => {
      if (this.#hasEnded) {
        throw new Error(`the program has ended while waiting for ${what}:\n${seen()}`);
      }
      return isDone();
    };
    await poll(probe, { what, timeoutMs, intervalMs: 1_000, seen });
  }

  waitForNoRows(what: string, sql: string): Promise<void> {
    return withClient(this.#url, (client) =>
      this.waitFor(what, async () => (await client.query(sql)).rowCount === 0),
    );
  }

  waitUntilServing(url: string): Promise<void> {
    return this.waitFor(url, async () => (await fetch(url).catch(() => undefined))?.ok === true);
  }

  async stop(): Promise<void> {
    if (!this.#hasEnded) {
      const timer = setTimeout(() => this.#child.kill("SIGKILL"), 30_000);
      this.#child.kill();
      await once(this.#child, "exit");
      clearTimeout(timer);
    }
  }
}

/** `request` is a method and a path, such as "GET /v1/me". Without `status`, the request must succeed. */
export type Api = <Answer = unknown>(request: string, body?: unknown, status?: number) => Promise<Answer>;

export const apiAt =
  (base: () => string, headers: Record<string, string> = {}): Api =>
  async (request, body, status) => {
    const [method = "", target = ""] = request.split(" ");
    const response = await fetch(base() + target, {
      method,
      headers: { "content-type": "application/json", ...headers },
      body: body === undefined ? null : JSON.stringify(body),
      signal: AbortSignal.timeout(timeoutMs),
    });
    const text = await response.text();
    if (status === undefined ? !response.ok : response.status !== status) {
      throw new Error(`${request} has answered ${response.status}: ${text.slice(0, 1_000)}`);
    }
    return text !== "" && response.headers.get("content-type")?.includes("json") ? JSON.parse(text) : text;
  };

/** Returns a copy of a JSON value without the fields whose names match. */
export const without = (names: RegExp, value: unknown): unknown =>
  JSON.parse(JSON.stringify(value, (name, field) => (names.test(name) ? undefined : field)));
