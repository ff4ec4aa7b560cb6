/**
 * A site without a container engine: each machine has namespaces for network, processes and mounts, and a file system in
 * a file. These files are in memory: on the host's one disk, whatever else writes there would stall all machines at once.
 * The site begins with the last release, whose files are mounted over the clone's.
 */
import { chmodSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { descendants, run, runningRelease, sendSignal } from "@quorate/common";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { cacheRoot } from "../../../scripts/lib/cache.ts";
import { repoRoot } from "../../../scripts/lib/repo.ts";
import { ensurePgbackrest } from "../../../scripts/pgbackrest.ts";
import { NetLab } from "../clusters/netlab.ts";
import { shutDown } from "../servers/disk.ts";
import type { Teardown } from "../told.ts";
import { Service, type Site, typing } from "./site.ts";

const volume = "/var/lib/quorate";
const released = "package.json backup common config consensus gateway orchestrator proto sidecar wire";

/** $QUORATE_UPGRADE_FROM, or the newest tag. Before the first release: these sources under an older number. */
async function lastRelease(into: string): Promise<void> {
  const tags = await run("git", ["tag", "--list", "v*", "--sort=-version:refname", "--no-contains"], {
    cwd: repoRoot,
  });
  const from = process.env["QUORATE_UPGRADE_FROM"] || tags.stdout.split("\n")[0];
  mkdirSync(into);
  const copy = from ? `git archive "$1" ${released} | tar -x -C "$0"` : 'cp package.json "$0"';
  await run("sh", ["-c", copy, into, from ?? ""], { cwd: repoRoot });
  const file = path.join(into, "package.json");
  const [major, minor] = runningRelease.split(".");
  const older = `"version": "${major}.${Math.max(0, Number(minor) - 1)}.0-old"`;
  writeFileSync(file, readFileSync(file, "utf8").replace(`"version": "${runningRelease}"`, older));
}

export async function namespaceSite(test: Teardown, names: readonly string[]): Promise<Site> {
  const { bin } = await ensurePostgres();
  await ensurePgbackrest();
  const lab = await NetLab.create(
    test,
    names.map((name) => ({ name, zone: 1 })),
  );
  const root = mkdtempSync(path.join(tmpdir(), "quorate-site-"));
  chmodSync(root, 0o755);
  mkdirSync(volume, { recursive: true, mode: 0o755 });
  const services = new Map<string, Service>();
  // A copy of other tests' mounts would keep their disks in use.
  const tidy = `findmnt -rno TARGET | grep -E '^(${tmpdir()}|/run/netns)/' | xargs -r umount -l`;
  const disks = path.join(root, "disks");
  const prepare = [
    `mkdir ${disks}`,
    `mount -t tmpfs disks ${disks}`,
    ...names.map((name) => `mkfs.ext4 -q ${disks}/${name} 4G`),
    "echo ready",
    "exec sleep 7200",
  ];
  const mounts = new Service(
    ["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "sh", "-c", `${tidy}; ${prepare.join(" && ")}`],
    process.env,
  );
  const firstPid = (machine: string): number | undefined => {
    const service = services.get(machine);
    return service?.runs === true ? descendants(service.child.pid ?? 0)[0]?.pid : undefined;
  };
  test.teardown(async () => {
    for (const service of [...services.values(), mounts]) {
      service.child.kill("SIGKILL");
      await service.ended;
    }
    rmSync(root, { recursive: true, force: true });
  });
  await mounts.says(/ready/);
  await lastRelease(path.join(root, "old"));
  const old = readdirSync(path.join(root, "old"));
  const main = path.join(repoRoot, "orchestrator/cli/src/main.ts");
  writeFileSync(path.join(root, "quorate"), `#!/bin/sh\nexec '${process.execPath}' '${main}' "$@"\n`, {
    mode: 0o755,
  });
  for (const name of names) {
    mkdirSync(path.join(root, name));
  }
  const upgraded = new Set<string>();
  const envOf = (machine: string) => ({
    HOME: path.join(root, machine),
    PATH: `${root}:${process.env["PATH"]}`,
    QUORATE_BIN_DIR: bin,
    QUORATE_CACHE_DIR: cacheRoot(),
    QUORATE_DIR: undefined,
    XDG_CONFIG_HOME: undefined,
  });
  const switchOn = (machine: string, line: string): string[] => {
    const binds = upgraded.has(machine)
      ? []
      : old.map((name) => `mount --bind ${root}/old/${name} '${repoRoot}/${name}'`);
    const steps = [`mount -o loop ${disks}/${machine} ${volume}`, ...binds, "cd", line];
    const inside = [
      "unshare",
      "--ipc",
      "--pid",
      "--mount-proc",
      "--kill-child",
      "sh",
      "-c",
      steps.join(" && "),
    ];
    return [
      "setpriv",
      "--pdeathsig=KILL",
      ...lab.on(machine),
      `--mount=/proc/${mounts.child.pid}/ns/mnt`,
      ...inside,
    ];
  };
  const must = async (machine: string, line: string): Promise<void> => {
    const { code, stderr } = await site.type(machine, line);
    if (code !== 0) {
      throw new Error(`${line}: ${stderr}`);
    }
  };
  const site: Site = {
    address: (machine) => lab.address(machine),
    type(machine, line, input = "") {
      const pid = firstPid(machine);
      const [program = "", ...args] =
        pid === undefined
          ? switchOn(machine, line)
          : ["nsenter", `--target=${pid}`, "--net", "--mount", "--pid", "sh", "-c", `cd && ${line}`];
      return run(program, args, { ...typing, input, env: envOf(machine) });
    },
    boot(machine, line, variables) {
      const service = new Service(switchOn(machine, `exec ${line}`), {
        ...process.env,
        ...envOf(machine),
        ...variables,
      });
      services.set(machine, service);
      return service;
    },
    async signal(machine, signal) {
      sendSignal(firstPid(machine) ?? 0, signal);
    },
    cutDisk: (machine) => must(machine, `perl -e '${shutDown}' ${volume}`),
    async install(machine) {
      await must(machine, `umount -l ${old.map((name) => `'${repoRoot}/${name}'`).join(" ")}`);
      upgraded.add(machine);
      return runningRelease;
    },
  };
  return site;
}
