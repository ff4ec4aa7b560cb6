/** The data directory that becomes a stock server, with the stock programs that will run it. */

import { existsSync, readFileSync, realpathSync } from "node:fs";
import { readdir, rm } from "node:fs/promises";
import { hostname } from "node:os";
import path from "node:path";
import { limitsIn } from "@quorate/backup/control-file.ts";
import {
  livePid,
  lockDirectory,
  messageOf,
  type PostgresOwner,
  postgresUser,
  runAsPostgres,
  syncDirectory,
  writeDurable,
} from "@quorate/common";
import { whyNotOpenedAt } from "@quorate/common/postgres/newer-minor.ts";
import { linesOfFile } from "@quorate/config/access-lines.ts";
import { parseConfigFile } from "@quorate/config/config-file.ts";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { recordOnDisk } from "@quorate/config/shard-list.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessFile, hbaOfAccess, hbaOfNode } from "@quorate/config/stock-hba.ts";
import { z } from "zod";
import { bad, cliErrors } from "../error-codes.ts";
import { say, shellWord, warn } from "../report.ts";
import { stockHba, stockPostgresqlConf, withoutNodeSettings } from "./stock-settings.ts";

export type StockRequest = {
  readonly data: string;
  readonly binDir: string;
  /** A sidecar.json or a gateway.json, whose access rules replace those in the data directory. */
  readonly access?: string | undefined;
};

const programTimeoutMs = 60_000;

export const refused = (message: string): Error => cliErrors.error("refused", message);

/** Follows links, also if the end of the path doesn't exist yet. */
export function realPath(given: string): string {
  const absolute = path.resolve(given);
  return existsSync(absolute)
    ? realpathSync(absolute)
    : path.join(realPath(path.dirname(absolute)), path.basename(absolute));
}

/** Undefined: neither sidecar.json nor a copy of the record is there to tell. */
export function rulesOfNode(config: SidecarConfig): string[] | undefined {
  const record = recordOnDisk(config);
  return (record ?? config.pooler) && hbaOfNode(config, record ?? {});
}

function rulesInFile(file: string): string[] | undefined {
  if ("node" in parseConfigFile(file, z.looseObject({}))) {
    return rulesOfNode(loadSidecarConfig(file));
  }
  const { access, tls } = parseConfigFile(
    file,
    gatewayConfigSchema.pick({ access: true, tls: true }).loose(),
  );
  return hbaOfAccess(access, tls?.required === true);
}

export class StockDirectory {
  readonly data: string;
  readonly owner: PostgresOwner = postgresUser();
  readonly #bin: string;
  /** Those of --access. They are read first, so that a wrong file changes nothing. */
  readonly #rules: readonly string[] | undefined;

  /** Throws if the directory belongs to a cluster, whose own data must never be changed. */
  constructor({ data, binDir, access }: StockRequest) {
    this.data = realPath(data);
    this.#bin = path.resolve(binDir);
    this.#rules = access === undefined ? undefined : rulesInFile(access);
    if (!existsSync(this.program("postgres"))) {
      throw bad(
        `--bin-dir: ${this.#bin} has no program postgres: name the directory "bin" of stock PostgreSQL`,
      );
    }
    const marks = [machineFiles.config, "state/promise.json", "nodes/../cluster.json"];
    for (const start of [this.data, path.resolve(data)]) {
      for (let at = start; at !== path.dirname(at); at = path.dirname(at)) {
        if (marks.some((mark) => existsSync(`${at}/${mark}`))) {
          throw bad(
            `${data} is in ${at}, which belongs to a cluster and is never changed: choose a directory outside it`,
          );
        }
      }
    }
  }

  /** Tells this server from others, for the nodes. `id` is random, because two machines may have the same name. */
  place(id: string): string {
    return `${hostname()}:${this.data} (${id})`;
  }

  /** One command at a time works on a directory. The kernel ends the lock if the command is killed. */
  lock(): Disposable {
    if (!existsSync(this.data)) {
      throw bad(`${this.data} is not a data directory of PostgreSQL, or you may not read it`);
    }
    const lock = lockDirectory(this.data);
    if (lock === undefined) {
      throw refused(`another "quorate leave" is working on ${this.data}: wait until it has ended`);
    }
    return lock;
  }

  program(name: string): string {
    return path.join(this.#bin, name);
  }

  file(name: string): string {
    return path.join(this.data, name);
  }

  has(name: string): boolean {
    return existsSync(this.file(name));
  }

  read(name: string): string {
    return readFileSync(this.file(name), "utf8");
  }

  write(name: string, text: string): Promise<void> {
    return writeDurable(this.file(name), text, this.owner && { owner: this.owner });
  }

  get runs(): boolean {
    return livePid(this.file("postmaster.pid")) !== undefined;
  }

  async run(name: string, args: readonly string[], timeoutMs = programTimeoutMs): Promise<string> {
    const options = { cwd: "/", env: { LC_ALL: "C" }, timeoutMs };
    return (await runAsPostgres(this.program(name), args, options)).stdout.trim();
  }

  /** The value that the configuration files give it. */
  setting(name: string): Promise<string> {
    return this.run("postgres", ["-D", this.data, "-C", name]).catch((error: unknown) =>
      Promise.reject(refused(`PostgreSQL refuses the settings in ${this.data}: ${messageOf(error)}`)),
    );
  }

  /** `data` is this directory or the one that it will be copied from. */
  async checkVersion(data = this.data): Promise<void> {
    const file = path.join(data, "PG_VERSION");
    if (!existsSync(file)) {
      throw bad(`${data} is not a data directory of PostgreSQL, or you may not read it`);
    }
    const needed = readFileSync(file, "utf8").trim();
    const version = await this.run("postgres", ["--version"]);
    const major = /\(PostgreSQL\) (\d+)/.exec(version)?.[1];
    if (major !== needed) {
      throw bad(`--bin-dir: the data needs PostgreSQL ${needed}, but ${this.#bin} has ${major}`);
    }
    const harm = await whyNotOpenedAt(data, version);
    if (harm !== undefined) {
      throw bad(`--bin-dir: ${harm}. Install the newest minor release of stock PostgreSQL ${major}`);
    }
  }

  /** For a copy that a stock tool has just made. */
  async checkUnconverted(): Promise<void> {
    await this.checkVersion();
    if (!this.has("quorate.conf")) {
      throw bad(
        `${this.data} is no copy of a Quorate node, or has been converted already: it has no quorate.conf`,
      );
    }
    if (this.runs) {
      throw refused(`a server runs in ${this.data}: stop it first`);
    }
  }

  #gatewayRules(fallback: readonly string[] | undefined): readonly string[] {
    const known =
      this.#rules ?? fallback ?? (this.has(accessFile) ? linesOfFile(this.read(accessFile)) : undefined);
    if (known === undefined) {
      warn(
        "This copy is from a release that didn't store the gateway's access rules in it, so pg_hba.conf admits only clients on this machine. Add lines for your applications.",
      );
    }
    return known ?? hbaOfAccess([{ address: "samehost", action: "allow" }], false);
  }

  /**
   * Replaces the node's configuration. Removing quorate.conf is the last step, so that the others can be repeated.
   * `kept` names the settings of postgresql.auto.conf that a standby needs.
   */
  async configure(
    lines: readonly string[],
    from: { kept?: string[]; rules?: readonly string[] | undefined } = {},
  ): Promise<void> {
    const rules = this.#gatewayRules(from.rules);
    // Those for replication have admitted standbys of the cluster, such as this one.
    const own = lines.filter((line) => !/^\S+\s+replication\s/.test(line));
    const hasCertificate = this.has("server.crt") && this.has("server.key");
    const postgresqlConf = stockPostgresqlConf({
      postgresqlConf: this.read("postgresql.conf"),
      quorateConf: this.read("quorate.conf"),
      limits: limitsIn(await this.run("pg_controldata", ["-D", this.data])),
      hasCertificate,
    });
    await this.write("pg_hba.conf", stockHba(own, rules, this.has("standby.signal")));
    await this.write(
      "postgresql.auto.conf",
      withoutNodeSettings(this.read("postgresql.auto.conf"), from.kept),
    );
    await this.write("postgresql.conf", postgresqlConf);
    // A file that postgresql.conf includes could name the data of a node.
    const named = await this.setting("data_directory");
    if (realPath(named) !== this.data) {
      throw refused(
        `a file that ${this.file("postgresql.conf")} includes sets data_directory to ${named}: remove that line`,
      );
    }
    await rm(this.file("quorate.conf"));
    await syncDirectory(this.data);
    say("Wrote the cluster's settings to postgresql.conf, and its access rules to pg_hba.conf.");
    if (!hasCertificate && rules.some((line) => line.startsWith("hostssl"))) {
      warn(
        `Clients need TLS. Put server.crt and server.key into ${this.data}, and set "ssl = on" in postgresql.conf.`,
      );
    }
    if (own.length > 0) {
      warn(
        'The lines of "quorate login rules" come first in pg_hba.conf, and now apply to every role. Check them.',
      );
    }
  }

  async removeOurFiles(): Promise<void> {
    const ours = (await readdir(this.data)).filter((name) => /^quorate($|[._-])/.test(name));
    for (const name of [...ours, "pg_wal/archive_status/checked", "pg_wal/xlogtemp.ahead"]) {
      await rm(this.file(name), { recursive: true, force: true });
    }
  }

  get startCommand(): string {
    const words = [this.program("pg_ctl"), "-D", this.data, "-l", this.file("postgres.log"), "start"];
    return `${this.owner === undefined ? "" : `runuser -u ${this.owner.name} -- `}${words.map(shellWord).join(" ")}`;
  }
}
