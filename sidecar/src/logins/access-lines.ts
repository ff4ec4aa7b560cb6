/**
 * An operator's lines for pg_hba.conf and pg_ident.conf on one node: tried before the cluster stores them, and written
 * before each start and reload of Postgres, together with the cluster's access rules.
 */

import { existsSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { messageOf } from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { aboutLine, asRejection, methodOf, whyNotLines } from "@quorate/config/access-lines.ts";
import { fileWarnings } from "@quorate/config/gateway-section.ts";
import type { AccessLines } from "@quorate/config/logins-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { askProgram } from "../cluster/cluster-settings.ts";
import { refuse } from "../cluster/record-store.ts";
import type { SidecarNodeOptions } from "../node-options.ts";
import { putPrivateFile } from "../private-file.ts";
import { linesFileOf, writeOwnHba } from "./login-files.ts";
import { knownSection, PortGuard } from "./port-guard.ts";
import { bindPasswordOf, linesOf } from "./recorded-logins.ts";

type Options = Pick<SidecarNodeOptions, "config" | "paths" | "owner" | "settings">;

/** The options of configure that methods need. */
const builtWith = new Map([
  ["ldap", "--with-ldap"],
  ["gss", "--with-gssapi"],
  ["pam", "--with-pam"],
]);

const identHeader = '# Written by the sidecar, from "quorate login rules".';

/** Some mistakes have no message in these views, only empty columns. */
const trialSql = `select * from (
    select 'hba' as file, line_number, error from pg_hba_file_rules where error is not null or auth_method is null
    union all
    select 'ident', line_number, error from pg_ident_file_mappings where error is not null or map_name is null
  ) f order by file, line_number limit 1`;

const textOf = (lines: readonly string[]): string => lines.map((line) => `${line}\n`).join("");

/**
 * Postgres doesn't start with a method that it was built without. So such a line is turned into one that rejects the
 * same users.
 */
export const forBuild = (lines: readonly string[], configure: string): string[] =>
  lines.map((line) =>
    configure.includes(builtWith.get(methodOf(line) ?? "") ?? "") ? line : asRejection(line),
  );

export class AccessLineFiles {
  readonly #options: Options;
  /** Returns the configuration with the programs of Postgres's next start. */
  readonly #fresh: () => SidecarConfig;
  readonly guard: PortGuard;
  #problem: string | undefined;
  #trials: Promise<unknown> = Promise.resolve();

  constructor(options: Options, fresh: () => SidecarConfig) {
    this.#options = options;
    this.#fresh = fresh;
    this.guard = new PortGuard(options.config, options.paths, options.owner);
  }

  /** `quorate status` shows these. */
  get warnings(): string[] {
    const { config, paths, settings } = this.#options;
    const logins = settings?.record.logins;
    const lacksPassword = logins?.bindPassword !== undefined && bindPasswordOf(config, logins) === undefined;
    return [
      ...(this.#problem === undefined ? [] : [this.#problem]),
      ...fileWarnings(config, knownSection(paths, settings?.record)),
      ...(lacksPassword ? [`it can't open the password for LDAP: run "quorate login ldap" again`] : []),
    ];
  }

  /** Never throws: nothing here may keep Postgres from starting. After a failure the last lines stay. */
  async write(): Promise<void> {
    this.#problem = await this.#write().catch(
      (error: unknown) => `it can't write the rules for PostgreSQL's port: ${messageOf(error)}`,
    );
  }

  async #write(): Promise<string | undefined> {
    const { config, paths, owner, settings } = this.#options;
    if (this.guard.keep(settings?.record)) {
      writeOwnHba(config, paths, owner);
    }
    const file = linesFileOf(paths);
    // A node that has lost its copy of the record keeps its lines until it has a new one.
    const isKnown = settings !== undefined && settings.record.version > 0;
    const lines = isKnown ? linesOf(config, settings.record.logins) : undefined;
    if (lines === undefined) {
      return isKnown ? `it can't open the lines for pg_hba.conf: run "quorate login rules" again` : undefined;
    }
    const why = whyNotLines(lines, config.app.user);
    if (why !== undefined) {
      return why;
    }
    const needsBuild = lines.hba.some((line) => builtWith.has(methodOf(line) ?? ""));
    const hba = forBuild(
      lines.hba,
      needsBuild ? await askProgram(this.#fresh(), "pg_config", ["--configure"]) : "",
    );
    if (hba.length > 0 || existsSync(file)) {
      putPrivateFile(file, textOf(hba), owner);
      writeOwnHba(config, paths, owner);
    }
    const ident = join(paths.data, "pg_ident.conf");
    if (
      lines.ident.length > 0 ||
      (existsSync(ident) && readFileSync(ident, "utf8").startsWith(identHeader))
    ) {
      putPrivateFile(ident, textOf([identHeader, ...lines.ident]), owner);
    }
    const lacking = lines.hba.find((line, at) => line !== hba[at]);
    return (
      lacking &&
      `its Postgres was built without ${methodOf(lacking)}, so it refuses such logins: upgrade it, or change "quorate login rules"`
    );
  }

  /** Lets the running Postgres parse the lines, from files that no login uses (extension/src/logins/own_logins.c). */
  check(lines: AccessLines): Promise<void> {
    const done = this.#trials.then(() => this.#check(lines));
    this.#trials = done.catch(() => undefined);
    return done;
  }

  async #check(lines: AccessLines): Promise<void> {
    const { config, paths, owner } = this.#options;
    const why = whyNotLines(lines, config.app.user);
    if (why !== undefined) {
      throw refuse(why);
    }
    const files = { hba: join(paths.own, "trial-hba.conf"), ident: join(paths.own, "trial-ident.conf") };
    try {
      putPrivateFile(files.hba, textOf(lines.hba), owner);
      putPrivateFile(files.ident, textOf(lines.ident), owner);
      const server = { socketDirectory: paths.run, port: config.ports.postgres };
      const [{ file, line_number: number, error } = {}] = await localQuery(server, trialSql, {
        applicationName: "quorate sidecar",
        options: "-c quorate_own.trial=on",
      });
      if (file === "hba" || file === "ident") {
        const said = `Postgres of ${config.node.id} says: ${error ?? "an option is not valid"}`;
        throw refuse(aboutLine(file, lines[file][Number(number) - 1] ?? "", said));
      }
    } finally {
      rmSync(files.hba, { force: true });
      rmSync(files.ident, { force: true });
    }
  }
}
