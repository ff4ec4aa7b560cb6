/**
 * Machines on loopback that have nothing but a release archive. Each is a directory with its own copy of the archive, its
 * own home and its own ports. An unprivileged user runs them, with only the programs of a minimal Debian on the PATH.
 */
import { spawn } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  dropSharedMemory,
  findOsUser,
  freePortRange,
  isAlive,
  killTree,
  livePid,
  poll,
  run,
} from "@quorate/common";
import type { Test } from "tap";

export const limits = { timeoutMs: 600_000, intervalMs: 1_000 };

const user = process.getuid?.() === 0 ? findOsUser("nobody") : undefined;

/** Links the programs of the packages that every Debian has. */
async function linkEssentialPrograms(directory: string): Promise<void> {
  const script = `dpkg-query --show --showformat='\${Essential} \${Package}\\n' | sed -n 's/^yes //p' | xargs dpkg -L`;
  const files = (await run("sh", ["-c", script])).stdout.split("\n");
  fs.mkdirSync(directory);
  for (const file of files.filter((each) => /^(\/usr)?\/bin\/./.test(each))) {
    fs.symlinkSync(file, path.join(directory, path.basename(file)));
  }
}

export class BareMachines {
  readonly root = fs.mkdtempSync(path.join(tmpdir(), "quorate-"));
  /** The whole PATH. */
  readonly programs = path.join(this.root, "bin");
  readonly #basePort: number;
  readonly #services = new Map<number, number>();

  private constructor(basePort: number) {
    this.#basePort = basePort;
  }

  static async prepare(t: Test): Promise<BareMachines> {
    const on = new BareMachines(await freePortRange(2));
    t.teardown(async () => {
      for (const machine of [...on.#services.keys()]) {
        const log = on.file(machine, "node/log/sidecar.log");
        if (!t.passing() && fs.existsSync(log)) {
          t.comment(`machine ${machine}:\n${fs.readFileSync(log, "utf8").slice(-6_000)}`);
        }
        await on.destroy(machine);
      }
      fs.rmSync(on.root, { recursive: true, force: true });
    });
    fs.chmodSync(on.root, 0o755);
    if (user !== undefined) {
      fs.chownSync(on.root, user.uid, user.gid);
    }
    await linkEssentialPrograms(on.programs);
    return on;
  }

  file(machine: number, name = ""): string {
    return path.join(this.root, `m${machine}`, name);
  }

  /** The first of its six. */
  port(machine: number): number {
    return this.#basePort + 10 * machine;
  }

  /** Arguments of `env`, which start a command with nothing of our own environment. */
  #command(machine: number, words: readonly string[]): string[] {
    const sizes = Object.entries(process.env).filter(([name]) => name.startsWith("QUORATE_NODE_"));
    const own = { PATH: this.programs, HOME: this.file(machine), QUORATE_DIR: this.file(machine, "node") };
    return ["-i", ...[...Object.entries(own), ...sizes].map((pair) => pair.join("=")), ...words];
  }

  /** Returns the output, and fails unless the exit code is 0. */
  async exec(machine: number, ...words: string[]): Promise<string> {
    const options = { cwd: this.root, timeoutMs: limits.timeoutMs, ...(user && { user }) };
    return (await run("env", this.#command(machine, words), options)).stdout.trim();
  }

  /** The directory's name has a space, because the user may unpack the archive anywhere. */
  installation(machine: number, name = ""): string {
    return path.join(this.file(machine, "my programs"), name);
  }

  async unpack(machine: number, archive: string): Promise<void> {
    await this.exec(machine, "mkdir", "-p", this.installation(machine));
    await this.exec(
      machine,
      "tar",
      "-xzf",
      archive,
      "-C",
      this.installation(machine),
      "--strip-components=1",
    );
  }

  quorate(machine: number, ...args: string[]): Promise<string> {
    return this.exec(machine, this.installation(machine, "bin/quorate"), ...args);
  }

  #boot(machine: number): void {
    const command = this.#command(machine, [this.installation(machine, "bin/quorate"), "node", "run"]);
    const owner = user && { uid: user.uid, gid: user.gid };
    const { pid } = spawn("env", command, { cwd: this.root, stdio: "ignore", ...owner });
    if (pid !== undefined) {
      this.#services.set(machine, pid);
    }
  }

  /** `node init` on the first machine, and `node join` on the others. Returns when all of them are in the cohort. */
  async makeCluster([first = 0, ...others]: readonly number[], ...moreOfInit: string[]): Promise<void> {
    const place = (machine: number) => [
      "--address",
      "127.0.0.1",
      "--port",
      `${this.port(machine)}`,
      "--no-start",
    ];
    const { tokens } = JSON.parse(
      await this.quorate(first, "node", "init", ...place(first), ...moreOfInit, "--json"),
    );
    this.#boot(first);
    for (const [index, machine] of others.entries()) {
      const through = `127.0.0.1:${this.port(first)}`;
      await this.quorate(machine, "node", "join", through, "--token", tokens[index], ...place(machine));
      this.#boot(machine);
    }
    const ruleset = this.file(first, "node/data/quorate/ruleset");
    const members = () =>
      fs.existsSync(ruleset) ? fs.readFileSync(ruleset, "utf8").split('"zone"').length - 1 : 0;
    await poll(() => members() === others.length + 1, { what: "all nodes to be in the cohort", ...limits });
  }

  /** Kills its processes, and deletes all its files. */
  async destroy(machine: number): Promise<void> {
    const detached = ["data/postmaster.pid", "pooler/gateway.pid"].map((name) =>
      livePid(this.file(machine, `node/${name}`)),
    );
    const pids = [this.#services.get(machine), ...detached].filter((pid) => pid !== undefined);
    this.#services.delete(machine);
    for (const pid of pids) {
      killTree(pid);
    }
    await poll(() => !pids.some(isAlive), { what: `machine ${machine} to be off`, ...limits });
    await dropSharedMemory(this.file(machine, "node/data"));
    fs.rmSync(this.file(machine), { recursive: true, force: true, maxRetries: 10 });
  }
}
