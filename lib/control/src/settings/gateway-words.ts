/** The gateways' settings in `cluster set` and `cluster settings`, where they are written as `gateway.pool.size=50`. */

import { existsSync } from "node:fs";
import { parseJsonText, readTextFile } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { poolerPaths } from "@quorate/config/pooler-settings.ts";
import { summaryOf } from "@quorate/config/public-certificate.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { bad } from "../error-codes.ts";
import { say, showSteps } from "../report.ts";
import {
  changeGatewaySection,
  type Difference,
  differencesOf,
  type GatewaySection,
  readGatewaySection,
  type SectionOptions,
  type WantedSection,
} from "./gateway-section.ts";

type Words = { readonly value: Readonly<Record<string, string>>; readonly unset: readonly string[] };

export const isOfGateways = (name: string): boolean => /^(names$|certificate(\.key)?$|gateway\.)/i.test(name);

/** The command line has put the name into lower case, as PostgreSQL's settings need it. */
function pathOf(name: string): string[] {
  const found = poolerPaths.find((each) => `gateway.${each}`.toLowerCase() === name.toLowerCase());
  if (found === undefined) {
    throw bad(`the gateways have no setting ${name}: docs/settings.md lists them. Nothing was changed`);
  }
  return found.split(".");
}

/** Returns the wanted values, and the keys of `gateway` that the words name. Pure. */
export function withWords(
  { gateway }: GatewaySection,
  { value, unset }: Words,
): WantedSection & { keys: string[] } {
  const wanted: Record<string, unknown> = { ...gateway };
  const keys: string[] = [];
  let names: string[] | undefined;
  for (const [name, text] of [...Object.entries(value), ...unset.map((each) => [each, undefined] as const)]) {
    if (name.toLowerCase() === "names") {
      names = text?.split(",").flatMap((each) => each.trim() || []) ?? [];
      continue;
    }
    if (/^certificate/i.test(name)) {
      continue;
    }
    const [key = "", inner] = pathOf(name);
    const plain = text?.trim();
    const given = plain && /^([[{"]|(-?\d+|true|false)$)/.test(plain) ? parseJsonText(plain, name) : plain;
    const section = inner === undefined ? undefined : { ...(wanted[key] as object), [inner]: given };
    const isEmpty = Object.values(section ?? {}).every((each) => each === undefined);
    wanted[key] = section === undefined ? given : isEmpty ? undefined : section;
    keys.push(key);
  }
  return { gateway: wanted, names, keys };
}

/** The values are names of files. Without `certificate.key`, the key is in the certificate's file. */
function certificateIn({ value, unset }: Words): WantedSection["certificate"] {
  const { certificate: file, "certificate.key": keyFile = file } = value;
  if (keyFile === undefined) {
    return unset.some((name) => /^certificate/i.test(name)) ? null : undefined;
  }
  if (file === undefined || [file, keyFile].some((each) => !existsSync(each))) {
    throw bad(
      "certificate and certificate.key must name files, like certificate=cert.pem certificate.key=key.pem",
    );
  }
  return { cert: readTextFile(file), key: readTextFile(keyFile) };
}

const shown = (value: unknown): string => JSON.stringify(value) ?? "not set";

export const differenceLine = ({ key, node, old, new: fresh }: Difference): string =>
  `${key}${node === undefined ? "" : ` on ${node}`}: ${shown(old)} -> ${shown(fresh)}`;

export async function setByWords(
  cluster: Deployment,
  words: Words,
  { dryRun }: SectionOptions,
  shard?: string,
) {
  if (shard !== undefined) {
    throw bad("all shards have the same gateways and access rules: leave out --shard");
  }
  const other = [...Object.keys(words.value), ...words.unset].find((name) => !isOfGateways(name));
  if (other !== undefined) {
    throw bad(
      `${other} is a setting of PostgreSQL: change it with a command of its own. Nothing was changed`,
    );
  }
  const { keys, ...wanted } = withWords(await readGatewaySection(cluster), words);
  const certificate = certificateIn(words);
  const lines = (await changeGatewaySection(cluster, { ...wanted, certificate }, { dryRun, keys })).map(
    differenceLine,
  );
  if (dryRun === true && lines.length > 0) {
    return showSteps(lines);
  }
  say(lines.join("\n") || "The cluster has these settings already.");
  return { steps: lines };
}

/** By the names that `cluster set` takes. */
export const sectionValues = ({
  gateway = {},
  names = [],
  certificate,
}: ClusterRecord): Record<string, unknown> => ({
  ...Object.fromEntries(differencesOf("gateway", {}, gateway).map(({ key, new: value }) => [key, value])),
  ...(names.length > 0 && { names: names.join() }),
  ...(certificate && { certificate: summaryOf(certificate.cert) }),
});

export const sectionLines = (record: ClusterRecord): string[] =>
  Object.entries(sectionValues(record)).map(
    ([key, value]) => `${key} = ${key.startsWith("gateway.") ? shown(value) : value}`,
  );
