/** How home's leader reaches the Postgres of each shard's leader: by its socket on this machine, and else through its sidecar. */
import { mkdirSync } from "node:fs";
import path from "node:path";
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { ShardLeader } from "@quorate/backup/common-point.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { messageOf, readTlsFiles } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { machineFiles, portableBackup } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { sidecarAddress } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { nodeDirOf } from "@quorate/config/twin.ts";
import type { ShardReply } from "@quorate/proto/shards.ts";
import { Tunnels } from "@quorate/proto/tunnels.ts";
import type { Shards } from "./other-shards.ts";
import type { Lack, PointShards } from "./restore-point-scheduler.ts";

type Backups = ShardReply<"backups">;

/** The leader reads its repository for the answer. */
const reachTimeoutMs = 20_000;

/** What the leader of a shard tells home. */
export function answerBackups(
  { node, backup }: SidecarConfig,
  report: BackupReport | undefined,
  missing = "",
): Backups {
  return {
    node: node.id,
    newest: report?.repository?.newest?.label ?? "",
    gap: report?.archive?.gap ?? "",
    place: backup === undefined ? "" : JSON.stringify(portableBackup(backup).backup),
    missing,
  };
}

export class ShardLeaders implements PointShards {
  readonly #config: SidecarConfig;
  readonly #others: Shards;
  readonly #own: (point: string) => Promise<Backups>;
  #tunnels: { readonly cert: string; readonly tunnels: Tunnels } | undefined;

  constructor(config: SidecarConfig, others: Shards, own: (point: string) => Promise<Backups>) {
    this.#config = config;
    this.#others = others;
    this.#own = own;
  }

  async leaderOf(shard: string): Promise<ShardLeader> {
    const { node, newest, gap, place } = await this.#ask(shard);
    const see = `see "quorate status --shard ${shard}"`;
    if (newest === "") {
      throw backupErrors.error(
        "nothing_to_restore",
        `${shard} ${place === "" ? "makes no backups" : "has no backup yet"}: ${see}`,
      );
    }
    if (gap !== "") {
      throw backupErrors.error("archive_gap", `the archive of ${shard} lacks ${gap}: ${see}`);
    }
    return { server: await this.#serverOf(shard, node), backup: newest };
  }

  async placeOf(shard: string): Promise<Record<string, unknown>> {
    return JSON.parse((await this.#ask(shard)).place);
  }

  async lackOf(shard: string, point: Point): Promise<Lack | undefined> {
    try {
      const { missing, gap, newest } = await this.#ask(shard, JSON.stringify(point), reachTimeoutMs);
      const problem = `the archive of ${shard} lacks ${missing}: see "quorate status --shard ${shard}"`;
      return missing === "" ? undefined : { problem, lasts: gap !== "" || newest === "" };
    } catch (error) {
      const problem = `the archive of ${shard} can't be checked: ${messageOf(error)}`;
      return { problem, lasts: false };
    }
  }

  list(shard: string, point: Point): Promise<unknown> {
    // Only the shard's name is checked: a list decides nothing.
    const asker = { shard: this.#config.cluster, identifier: "0" };
    return this.#others.ask([shard], "listPoint", { asker, point: JSON.stringify(point) });
  }

  #ask(shard: string, point = "", timeoutMs?: number): Promise<Backups> {
    return shard === this.#config.cluster
      ? this.#own(point)
      : this.#others.ask([shard], "backups", { point }, timeoutMs);
  }

  async #serverOf(shard: string, node: string): Promise<LocalServer> {
    const { cluster, dir, ports, shardsFile, machine } = this.#config;
    if (shard === cluster) {
      return { socketDirectory: nodePaths(dir).run, port: ports.postgres };
    }
    const listed = this.#others.all().find(({ name }) => name === shard);
    const sidecar = listed?.sidecars.find(({ id }) => id === node);
    if (sidecar !== undefined && sidecar.postgres === undefined && (shardsFile ?? machine) !== undefined) {
      return this.#presentTunnels().to(shard, sidecarAddress(sidecar));
    }
    if (sidecar?.postgres === undefined) {
      throw new Error(`the list of shards doesn't say where the Postgres of ${node} is`);
    }
    return sidecar.postgres;
  }

  /** The certificate is renewed while this process runs. */
  #presentTunnels(): Tunnels {
    const { dir } = this.#config;
    const pem = path.join(nodeDirOf(this.#config), machineFiles.operator);
    const operator = readTlsFiles({ ca: pem, cert: pem, key: pem });
    const cert = String(operator.cert);
    if (this.#tunnels?.cert !== cert) {
      // The materializer has its tunnels in the directory above. A socket's path must be short.
      const directory = path.join(nodePaths(dir).run, "p");
      mkdirSync(directory, { recursive: true, mode: 0o700 });
      // The session in a tunnel that fails reports that itself.
      this.#tunnels = { cert, tunnels: new Tunnels(directory, () => undefined, operator) };
    }
    return this.#tunnels.tunnels;
  }
}
