/** Where a machine's node is: its directory, and its six ports in a row. */

import { homedir } from "node:os";
import path from "node:path";
import { hostPort, usualHost } from "@quorate/common";
import { hostSchema } from "@quorate/config/config-file.ts";
import { type JoinSpec, joinSpecSchema } from "@quorate/config/joining.ts";
import { bad } from "../error-codes.ts";

export const defaultNodes = 3;
export const defaultZones: readonly string[] = ["a", "b", "c"];
export const defaultPort = 5432;
/** The systemd unit of the package runs this one. */
export const systemNodeDir = "/var/lib/quorate/node";

export function nodeDir(option: string | undefined): string {
  const dataHome = process.env["XDG_DATA_HOME"] ?? path.join(homedir(), ".local", "share");
  const usual = process.getuid?.() === 0 ? systemNodeDir : path.join(dataHome, "quorate", "node");
  return path.resolve(option || process.env["QUORATE_DIR"] || usual);
}

/** Nodes get the zones in turn. The first one has the number 1. */
export const zoneOfNode = (number: number, zones = defaultZones): string =>
  zones[(number - 1) % zones.length] ?? "a";

export function portsFrom(first: number) {
  return { pooler: first, poolerRead: first + 1, postgres: first + 2, grpc: first + 3, http: first + 4 };
}

export const backupPortFrom = (first: number): number => first + 5;

export function parsePort(text: string): number {
  const port = Number(text);
  if (!Number.isInteger(port) || port < 1024 || backupPortFrom(port) > 65_535) {
    throw bad(`${text} can't be a node's first port: use a whole number from 1024 to 65530`);
  }
  return port;
}

export function parseHost(text: string): string {
  const host = usualHost(text);
  if (!hostSchema.safeParse(host).success || host === "0.0.0.0" || host === "::") {
    throw bad(
      `"${text}" is not a valid address of a machine: write it like 10.0.1.1, fd00::1 or db1.example.com`,
    );
  }
  return host;
}

/** "10.0.1.1,db2:6432,fd00::3,[fd00::4]:6432": the port is the node's first one. */
export function parseAddresses(text: string) {
  return text.split(",").map((each) => {
    const [, host = each, port = String(defaultPort)] = /^([^:]*|\[[^\]]*\]):(\d+)$/.exec(each) ?? [];
    return { host: parseHost(host), ports: portsFrom(parsePort(port)) };
  });
}

export function formatAddress({
  host,
  ports,
}: {
  host: string;
  ports: { grpc: number; pooler?: number | undefined };
}): string {
  const first = ports.pooler ?? ports.grpc - portsFrom(0).grpc;
  return first === defaultPort ? host : hostPort(host, first);
}

export function nodeSpecOf(options: object): JoinSpec {
  const parsed = joinSpecSchema.safeParse(options);
  if (!parsed.success) {
    throw bad(parsed.error.issues.map((issue) => `--${issue.path.join()} ${issue.message}`).join("; "));
  }
  return parsed.data;
}

/** The directory of this user's saved context, and of the authorities that `quorate url` has fetched. */
export const configHome = (): string =>
  path.join(process.env["XDG_CONFIG_HOME"] || path.join(homedir(), ".config"), "quorate");
