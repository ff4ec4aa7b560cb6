/** A stock server beside a cluster, and a restore with nothing but pgBackRest, as docs/leave.md describes them. */
import { existsSync, readFileSync } from "node:fs";
import { rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { freePort, livePid, makePostgresTempDirectory, poll, runAsPostgres } from "@quorate/common";
import type { ClientConfig } from "pg";
import { ensurePgbackrest } from "../../../../scripts/pgbackrest.ts";
import { withClient } from "../checkers/contents.ts";
import type { Teardown } from "../told.ts";

const timeoutMs = 600_000;

export type StockRestore = {
  /** The output of `quorate backup config --json`. */
  readonly conf: { readonly stanza: string; readonly text: string };
  /** More options for `pgbackrest restore`. */
  readonly options?: readonly string[];
  /** Leave out --target-timeline, as somebody would who hasn't read the manual. */
  readonly usesLatest?: boolean;
  /** Begin with the backup before the newest one, if there are several. */
  readonly skipsNewest?: boolean;
};

export class StockServer {
  readonly bin: string;
  /** It has the data directory, the socket and the log. */
  readonly dir: string;
  readonly port: number;

  private constructor(bin: string, dir: string, port: number) {
    this.bin = bin;
    this.dir = dir;
    this.port = port;
  }

  /** Its data directory doesn't exist yet. */
  static async prepare(test: Teardown, bin: string): Promise<StockServer> {
    const server = new StockServer(bin, await makePostgresTempDirectory("stock-"), await freePort());
    test.teardown(async () => {
      if (test.passing?.() === false) {
        test.comment?.(server.log.split("\n").slice(-30).join("\n"));
      }
      await server.remove();
    });
    return server;
  }

  get data(): string {
    return path.join(this.dir, "data");
  }

  get log(): string {
    const file = path.join(this.dir, "log");
    return existsSync(file) ? readFileSync(file, "utf8") : "";
  }

  get #runs(): boolean {
    return livePid(path.join(this.data, "postmaster.pid")) !== undefined;
  }

  async run(program: string, ...args: string[]): Promise<string> {
    return (await runAsPostgres(path.resolve(this.bin, program), args, { cwd: this.dir, timeoutMs })).stdout;
  }

  superuser(database = "app"): ClientConfig {
    return { host: this.dir, port: this.port, user: "postgres", database };
  }

  /** The first column of the result, as texts. */
  column(text: string, database?: string): Promise<string[]> {
    return withClient(this.superuser(database), async (client) =>
      (await client.query<unknown[]>({ text, rowMode: "array" })).rows.map(([value]) => String(value)),
    );
  }

  /** Only the port and the socket differ from its own settings, and `settings`, which must have no spaces. */
  async start(...settings: string[]): Promise<void> {
    const options = [`-p ${this.port} -k ${this.dir}`, ...settings.map((each) => `-c ${each}`)].join(" ");
    await this.run("pg_ctl", "-D", this.data, "-l", "log", "-t", "600", "-o", options, "start").catch(() =>
      Promise.reject(this.#ended()),
    );
  }

  #ended(): Error {
    return new Error(`the stock server has ended:\n${this.log.split("\n").slice(-12).join("\n")}`);
  }

  async untilPrimary(): Promise<void> {
    const isPrimary = async (): Promise<boolean> => {
      if (!this.#runs) {
        throw this.#ended();
      }
      return (await this.column("select pg_is_in_recovery()", "postgres").catch(() => []))[0] === "false";
    };
    await poll(isPrimary, {
      what: "the stock server to leave recovery",
      timeoutMs,
      progress: () => this.log.length,
    });
  }

  async stop(mode: "fast" | "immediate" = "fast"): Promise<void> {
    await (this.#runs && this.run("pg_ctl", "-D", this.data, "-m", mode, "stop"));
  }

  async remove(): Promise<void> {
    await this.stop("immediate");
    await rm(this.dir, { recursive: true, force: true });
  }

  /** Restores the files. The server replays the archive when it starts. */
  async restore({
    conf,
    options = [],
    usesLatest = false,
    skipsNewest = false,
  }: StockRestore): Promise<void> {
    const file = path.join(this.dir, "pgbackrest.conf");
    await writeFile(file, conf.text, { mode: 0o644 });
    const { command } = await ensurePgbackrest();
    const pgbackrest = (...args: string[]) =>
      this.run(command, `--config=${file}`, `--stanza=${conf.stanza}`, ...args);
    const info = await pgbackrest("info");
    const last = [...info.matchAll(/wal archive min\/max.*\/([0-9A-F]{8})/g)].at(-1)?.[1];
    const previous = [...info.matchAll(/^ +(?:full|diff|incr) backup: (\S+)/gm)].at(-2)?.[1];
    const timeline = usesLatest ? [] : [`--target-timeline=0x${last}`];
    // Other tests restore stanzas of the same name at the same time.
    await pgbackrest(
      `--pg1-path=${this.data}`,
      `--lock-path=${this.dir}/lock`,
      ...timeline,
      ...(skipsNewest && previous !== undefined ? [`--set=${previous}`] : []),
      ...options,
      "restore",
    );
  }
}
