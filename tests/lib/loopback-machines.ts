/** Nodes of `init` and `join` on loopback, each with its own directory and ports. They can lose their power. */
import { spawn } from "node:child_process";
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  dropSharedMemory,
  freePortRange,
  hostPort,
  isAlive,
  killTree,
  livePid,
  poll,
  run,
} from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, quorateBin, type Run } from "@quorate/lab/clusters/cluster.ts";
import type { BuiltRelease } from "@quorate/lab/machines/releases.ts";
import type { Test } from "tap";

export const limits = { timeoutMs: 180_000, intervalMs: 300 };

export class LoopbackMachines {
  readonly root = mkdtempSync(path.join(tmpdir(), "quorate-"));
  /** The machines that are made or booted from now on run it. Default: this release. */
  release: BuiltRelease | undefined;
  readonly #basePort: number;
  readonly #services = new Map<number, number>();

  readonly #host: string;

  private constructor(basePort: number, host: string) {
    this.#host = host;
    this.#basePort = basePort;
    chmodSync(this.root, 0o755);
    process.env["XDG_CONFIG_HOME"] = path.join(this.root, "config");
  }

  /** Machines 1 to `count`, once all are in the cohort. */
  static async start(
    test: Test,
    count: number,
    withBackups: boolean,
    release?: BuiltRelease,
    moreOfInit = "",
    host = "127.0.0.1",
  ): Promise<LoopbackMachines> {
    const on = new LoopbackMachines(await freePortRange(2), host); // eleven machines
    on.release = release;
    test.teardown(async () => {
      for (const machine of [...on.#services.keys()]) {
        if (!test.passing()) {
          test.comment(`machine ${machine}:\n${on.text(machine, "log/sidecar.log").slice(-6_000)}`);
        }
        await on.powerOff(machine);
      }
      if (process.env["QUORATE_KEEP"] === undefined) {
        rmSync(on.root, { recursive: true, force: true });
      }
    });
    const backup = withBackups ? ` --backup ${on.root}/backups` : release === undefined ? " --no-backup" : "";
    const { tokens } = JSON.parse(await on.done(1, `node init ${on.#place(1)}${backup}${moreOfInit} --json`));
    on.boot(1);
    for (let machine = 2; machine <= count; machine++) {
      await on.join(machine, 1, tokens[machine - 2]);
    }
    await on.cohortIs(1, count);
    return on;
  }

  #place(machine: number): string {
    return `--address ${this.#host} --port ${this.port(machine)} --no-start`;
  }

  /** The first of its six. */
  port(machine: number): number {
    return this.#basePort + 10 * machine;
  }

  file(machine: number, name = ""): string {
    return path.join(this.root, `m${machine}`, name);
  }

  text(machine: number, name: string): string {
    return existsSync(this.file(machine, name)) ? readFileSync(this.file(machine, name), "utf8") : "";
  }

  run(machine: number, line: string): Promise<Run> {
    const args = [...line.split(" "), "--dir", this.file(machine)];
    const [node, launcher] = this.#program;
    return this.release === undefined
      ? quorate(...args)
      : run(node, [launcher, ...args], { timeoutMs: limits.timeoutMs }).then((said) => ({
          ...said,
          code: 0,
        }));
  }

  get #program(): [string, string] {
    const { release } = this;
    return release
      ? [release.node, path.join(release.root, release.launcher)]
      : [process.execPath, quorateBin];
  }

  async done(machine: number, line: string): Promise<string> {
    const { code, stdout, stderr } = await this.run(machine, line);
    if (code !== 0) {
      throw new Error(`quorate ${line}\n${stdout}${stderr}`);
    }
    return stdout;
  }

  async join(machine: number, through: number, token: string): Promise<void> {
    await this.done(
      machine,
      `node join ${hostPort(this.#host, this.port(through))} --token ${token} ${this.#place(machine)}`,
    );
    this.boot(machine);
  }

  boot(machine: number): void {
    const [node, launcher] = this.#program;
    const service = spawn(node, [launcher, "node", "run", "--dir", this.file(machine)], {
      stdio: "ignore",
    });
    this.#services.set(machine, service.pid ?? 0);
  }

  async powerOff(machine: number): Promise<void> {
    const files = ["data/postmaster.pid", "pooler/gateway.pid"].map((name) =>
      livePid(this.file(machine, name)),
    );
    const pids = [this.#services.get(machine), ...files].filter((pid) => pid !== undefined);
    this.#services.delete(machine);
    for (const pid of pids) {
      killTree(pid);
    }
    await poll(() => !pids.some(isAlive), { what: `machine ${machine} to be off`, ...limits });
    await dropSharedMemory(this.file(machine, "data"));
  }

  /** As the superuser, on the node's own socket. */
  async sql(machine: number, text: string): Promise<unknown[]> {
    const server = {
      host: this.file(machine, "run"),
      port: this.port(machine) + 2,
      user: "postgres",
      database: "app",
    };
    return (await withClient(server, (client) => client.query({ text, rowMode: "array" }))).rows.flat();
  }

  until(what: string, holds: () => boolean | Promise<boolean>): Promise<unknown> {
    return poll(
      () =>
        Promise.resolve()
          .then(holds)
          .catch(() => false),
      { what, ...limits },
    );
  }

  /** Makes the failover slot "reader", and reads on until these followers have copied it. */
  async makeSlot(leader: number, ...followers: number[]): Promise<void> {
    await this.sql(
      leader,
      "select pg_create_logical_replication_slot('reader', 'pgoutput', false, false, true)",
    );
    await this.until("the copies of the slot", async () => {
      await this.sql(leader, "select pg_log_standby_snapshot()");
      await this.sql(leader, "select pg_replication_slot_advance('reader', pg_current_wal_flush_lsn())");
      const copies = await Promise.all(followers.map((machine) => this.logicalSlots(machine)));
      return copies.every((names) => names.includes("reader"));
    });
  }

  logicalSlots(machine: number): Promise<unknown[]> {
    return this.sql(
      machine,
      "select slot_name::text from pg_replication_slots where plugin is not null and not temporary",
    );
  }

  /** As the leader has applied it. */
  cohortIs(leader: number, count: number): Promise<unknown> {
    const members = (): number => this.text(leader, "data/quorate/ruleset").split('"zone"').length - 1;
    return this.until(`${count} nodes in the cohort`, () => members() === count);
  }
}
