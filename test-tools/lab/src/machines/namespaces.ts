/**
 * A site without a container engine: each machine has namespaces for network, processes and mounts, and a file system in
 * a file. These files are in memory: on the host's one disk, whatever else writes there would stall all machines at once.
 * The machines run this clone. Or each has a clone of an earlier release, and later gets this one from npm's tarball.
 */

import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { descendants, run, sendSignal } from "@quorate/common";
import { cacheRoot } from "@quorate/config/programs/cache.ts";
import { ensurePostgres } from "../../../../scripts/build-postgres.ts";
import { repoRoot } from "../../../../scripts/lib/repo.ts";
import { ensurePgbackrest } from "../../../../scripts/pgbackrest.ts";
import { NetLab } from "../clusters/netlab.ts";
import { shutDown } from "../servers/disk.ts";
import type { Teardown } from "../told.ts";
import { binVariable } from "../version.ts";
import { installPackage, packClone } from "./npm-package.ts";
import type { BuiltRelease } from "./releases.ts";
import { Service, type Site, typing } from "./site.ts";

const volume = "/var/lib/quorate";

/** QUORATE_TEST_COMMAND names an installation that is there already. */
async function npmCommand(root: string): Promise<string> {
  return (
    process.env["QUORATE_TEST_COMMAND"] ?? installPackage(await packClone(root), `${root}/npm`, ["--global"])
  );
}

/** Starts a process whose mount namespace has the machines' disks. It says "ready" when they are formatted. */
function holdDisks(disks: string, names: readonly string[]): Service {
  // A copy of other tests' mounts would keep their disks in use.
  const tidy = `findmnt -rno TARGET | grep -E '^(${tmpdir()}|/run/netns)/' | xargs -r umount -l`;
  const prepare = [
    `mkdir ${disks}`,
    `mount -t tmpfs disks ${disks}`,
    ...names.map((name) => `mkfs.ext4 -q ${disks}/${name} 4G`),
    ...names.map((name) => `mkdir ${disks}/${name}.changes ${disks}/${name}.work`),
    "echo ready",
    "exec sleep 7200",
  ];
  return new Service(
    ["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "sh", "-c", `${tidy}; ${prepare.join(" && ")}`],
    process.env,
  );
}

export async function namespaceSite(
  test: Teardown,
  names: readonly string[],
  earlier?: BuiltRelease,
): Promise<Site> {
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
  const disks = path.join(root, "disks");
  const mounts = holdDisks(disks, names);
  const firstPid = (machine: string): number | undefined => {
    const service = services.get(machine);
    return service?.runs === true ? descendants(service.child.pid ?? 0)[0]?.pid : undefined;
  };
  // It is installed while the first nodes start.
  const fromNpm = earlier && npmCommand(root);
  fromNpm?.catch(() => undefined);
  test.teardown(async () => {
    // `--kill-child` doesn't reach a process that has changed its user meanwhile, as root's `quorate node run` does.
    for (const pid of names.flatMap((name) => firstPid(name) ?? [])) {
      sendSignal(pid, "SIGKILL");
    }
    for (const service of [...services.values(), mounts]) {
      service.child.kill("SIGKILL");
      await service.ended;
    }
    await fromNpm?.catch(() => undefined);
    rmSync(root, { recursive: true, force: true });
  });
  await mounts.says(/ready/);
  const clone = path.join(root, "clone");
  const first =
    earlier === undefined
      ? `'${process.execPath}' '${repoRoot}/cli/src/main.ts'`
      : `${clone}/${path.relative(earlier.root, earlier.node)} ${clone}/${earlier.launcher}`;
  const setCommand = (machine: string, command: string): void =>
    writeFileSync(path.join(root, machine, "bin/quorate"), `#!/bin/sh\nexec ${command} "$@"\n`, {
      mode: 0o755,
    });
  mkdirSync(clone);
  for (const name of names) {
    mkdirSync(path.join(root, name, "bin"), { recursive: true });
    setCommand(name, first);
  }
  const envOf = (machine: string) => ({
    HOME: path.join(root, machine),
    PATH: `${root}/${machine}/bin:${process.env["PATH"]}`,
    QUORATE_CACHE_DIR: cacheRoot(),
    QUORATE_DIR: undefined,
    XDG_CONFIG_HOME: undefined,
    // Each release must find its own programs.
    ...(earlier === undefined
      ? { [binVariable]: bin }
      : { [binVariable]: undefined, NODE_COMPILE_CACHE: undefined }),
  });
  const switchOn = (machine: string, line: string): string[] => {
    const layers = `upperdir=${disks}/${machine}.changes,workdir=${disks}/${machine}.work`;
    const programs = earlier && `mount -t overlay -o 'lowerdir=${earlier.root},${layers}' clone ${clone}`;
    const steps = [`mount -o loop ${disks}/${machine} ${volume}`, programs ?? "true", "cd", line];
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
  const must = async (machine: string, line: string): Promise<string> => {
    const { code, stdout, stderr } = await site.type(machine, line);
    if (code !== 0) {
      throw new Error(`${line}: ${stderr}`);
    }
    return stdout.trim();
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
    async cutDisk(machine) {
      await must(machine, `perl -e '${shutDown}' ${volume}`);
    },
    async install(machine) {
      setCommand(machine, await (fromNpm ?? Promise.reject(new Error("this site has no earlier release"))));
      return must(
        machine,
        `{ quorate prepare && quorate node install-over ${clone}; } >&2 && quorate --version`,
      );
    },
    async uninstall(machine) {
      // As "git checkout ." does.
      const changed = `package.json sidecar/src/main.ts ${earlier?.launcher}`;
      await must(machine, `cd '${earlier?.root}' && cp --parents ${changed} ${clone}`);
      setCommand(machine, first);
    },
  };
  return site;
}
