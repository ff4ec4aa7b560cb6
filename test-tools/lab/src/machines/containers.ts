/** A site of containers from the real image, on their own network. A container's disk can't lose its power. */
import { randomInt } from "node:crypto";
import { run } from "@quorate/common";
import type { Teardown } from "../told.ts";
import { Service, type Site, typing } from "./site.ts";

const home = "/var/lib/quorate";
const docker = (...args: string[]) => run("docker", args, { timeoutMs: 300_000 });

/** `deb`: a package with the next version. */
export async function containerSite(
  test: Teardown,
  names: readonly string[],
  image: string,
  deb: string,
): Promise<Site> {
  const net = `172.29.${randomInt(256)}`;
  const network = `quorate-site-${process.pid}`;
  const nameOf = (machine: string): string => `${network}-${machine}`;
  const address = (machine: string): string => `${net}.${names.indexOf(machine) + 2}`;
  const services = new Map<string, Service>();
  await docker("network", "create", `--subnet=${net}.0/24`, network);
  test.teardown(async () => {
    await docker("rm", "--force", ...names.map(nameOf)).catch(() => undefined);
    await Promise.all([...services.values()].map(({ ended }) => ended));
    await docker("volume", "rm", "--force", ...names.map(nameOf));
    await docker("network", "rm", network);
  });
  const switchOn = (machine: string): string[] => [
    ...["run", "--rm", `--name=${nameOf(machine)}`, `--network=${network}`, `--ip=${address(machine)}`],
    ...[`--volume=${nameOf(machine)}:${home}`, `--workdir=${home}`, `--env=HOME=${home}`],
    "--stop-timeout=120",
  ];
  return {
    address,
    type(machine, line, input = "") {
      const shell =
        services.get(machine)?.runs === true
          ? ["exec", "-i", nameOf(machine), "sh"]
          : [...switchOn(machine), "-i", "--entrypoint=sh", image];
      return run("docker", [...shell, "-c", line], { ...typing, input });
    },
    boot(machine, line, variables = {}) {
      const passed = Object.keys(variables).map((name) => `--env=${name}`);
      const command = ["docker", ...switchOn(machine), ...passed, image, ...line.split(" ").slice(1)];
      const service = new Service(command, { ...process.env, ...variables });
      services.set(machine, service);
      return service;
    },
    async signal(machine, signal) {
      await docker(signal === "SIGTERM" ? "stop" : "kill", nameOf(machine));
    },
    cutDisk: async () => undefined,
    async install(machine) {
      await docker("cp", deb, `${nameOf(machine)}:/tmp/next.deb`);
      await docker("exec", "--user=root", nameOf(machine), "dpkg", "--install", "/tmp/next.deb");
      return (await docker("exec", nameOf(machine), "quorate", "--version")).stdout.trim();
    },
  };
}
