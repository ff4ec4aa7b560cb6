/** Where the settings of REST and of logins are kept: in a gateway's files, or in the record for the gateways of all nodes. */

import { chownSync, existsSync, renameSync, rmSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { findOsUser, formats, livePid, readTextFile, readToEdit, sendSignal } from "@quorate/common";
import { bindPasswordFile, gatewayLogins, type OpenLogins } from "@quorate/config/logins-config.ts";
import { type RestSecrets, restFiles } from "@quorate/config/rest-config.ts";
import { type Deployment, processesOf } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { bad } from "../error-codes.ts";

export type Settings = Record<string, unknown>;

export interface Place {
  /** Null: REST is off. */
  readonly settings: Settings | null;
  readonly secrets: { readonly [Name in keyof RestSecrets]?: string | undefined };
  /** None: the operator has put the settings into the record, and only it changes them. */
  readonly hosts: readonly string[];
  readonly hasTls: boolean;
  /** False: no running gateway was found. */
  put(settings: Settings | null, secrets?: RestSecrets): Promise<boolean>;
}

export function replace(
  file: string,
  text: string,
  { mode, uid, gid }: { mode: number; uid: number; gid: number },
): void {
  rmSync(`${file}.new`, { force: true });
  writeFileSync(`${file}.new`, text, { mode, flag: "wx", flush: true });
  if (process.getuid?.() === 0) {
    chownSync(`${file}.new`, uid, gid);
  }
  renameSync(`${file}.new`, file);
}

type GatewayFile = {
  readonly rest?: Partial<typeof restFiles>;
  readonly runAs?: string;
  readonly listen?: { readonly host?: string; readonly port?: number };
  readonly tls?: object;
};

/** A gateway's configuration, and the secrets beside it. */
function openFile(file: string) {
  if (!existsSync(file)) {
    throw bad(`${file} does not exist: name the configuration of a gateway`);
  }
  const config = readToEdit<GatewayFile>(formats.gatewayConfig, file);
  const beside = (name: string) => path.resolve(path.dirname(file), name);
  const read = (name: string) => (existsSync(beside(name)) ? readTextFile(beside(name)).trim() : undefined);
  const owner = statSync(file);
  const reader =
    process.getuid?.() === 0 && config.runAs !== undefined ? findOsUser(config.runAs) : undefined;
  const guarded = { uid: owner.uid, gid: reader?.gid ?? owner.gid, mode: reader ? 0o640 : 0o600 };
  /** False: no running gateway was found. */
  const write = (sections: object, secrets: Readonly<Record<string, string | undefined>>): boolean => {
    for (const [name, text] of Object.entries(secrets)) {
      if (text !== undefined && text !== read(name)) {
        replace(beside(name), `${text}\n`, guarded);
      }
    }
    replace(file, `${JSON.stringify({ ...config, ...sections }, undefined, 2)}\n`, owner);
    const pid = livePid(beside("gateway.pid"), path.basename(file));
    if (pid !== undefined) {
      sendSignal(pid, "SIGHUP");
    }
    return pid !== undefined;
  };
  return { config, read, write };
}

export function inFile(file: string): Place {
  const { config, read, write } = openFile(file);
  const { passwordFile, jwtSecretFile } = { ...restFiles, ...config.rest };
  return {
    settings: config.rest ?? null,
    secrets: { password: read(passwordFile), jwtSecret: read(jwtSecretFile) },
    hosts: [config.listen?.host ?? "127.0.0.1"],
    hasTls: config.tls !== undefined,
    put: async (settings, secrets) =>
      write(
        { rest: settings === null ? undefined : { ...restFiles, ...settings } },
        { [passwordFile]: secrets?.password, [jwtSecretFile]: secrets?.jwtSecret },
      ),
  };
}

/** False: no running gateway was found. */
export function putLoginsInFile(file: string, { settings, bindPassword }: OpenLogins): boolean {
  const logins = gatewayLogins(settings, bindPassword === undefined ? undefined : bindPasswordFile);
  return openFile(file).write({ logins }, { [bindPasswordFile]: bindPassword });
}

export const isSection = (value: unknown): value is Settings =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** What a file's value becomes when the cluster's goes from `old` to `fresh`. What only the file has stays. */
function merged(own: unknown, old: unknown, fresh: unknown): unknown {
  if (old === undefined && fresh === undefined) {
    return own;
  }
  const [before = {}, after = {}] = [old, fresh];
  if (!isSection(own) || !isSection(before) || !isSection(after)) {
    return fresh;
  }
  const entries = Object.keys({ ...own, ...after })
    .map((key) => [key, merged(own[key], before[key], after[key])])
    .filter(([, value]) => value !== undefined);
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}

/** The sections of a gateway's file that follow the cluster's settings: as they are, and as `write` makes them. */
export function sectionsInFile(file: string, from: Settings, to: Settings) {
  const { config, write } = openFile(file);
  const own: Settings = config;
  const keys = Object.keys({ ...from, ...to });
  const old = Object.fromEntries(keys.map((key) => [key, own[key]]));
  const fresh = Object.fromEntries(keys.map((key) => [key, merged(own[key], from[key], to[key])]));
  return { old, fresh, write: (): boolean => isDeepStrictEqual(old, fresh) || write(fresh, {}) };
}

export const withoutGateways =
  "this cluster runs no gateway itself: name your gateway's configuration file with --config gateway.json. On Kubernetes, change spec.rest";

export async function placeOf(cluster: Deployment): Promise<Place> {
  const [gateway] = processesOf(cluster).gateways();
  if (gateway !== undefined) {
    return inFile(gateway.config);
  }
  const hosts = cluster.file.nodes.filter(({ ports }) => ports.pooler !== undefined).map(({ host }) => host);
  const { secrets = {}, ...found } = await askLeader(cluster, "rest", {});
  if (hosts.length === 0 && found.settings === null) {
    throw bad(withoutGateways);
  }
  return {
    ...found,
    secrets,
    hosts,
    put: (settings, fresh) => askLeader(cluster, "putRest", { settings, secrets: fresh }).then(() => true),
  };
}
