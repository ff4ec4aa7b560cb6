/** quorate import check. The leader does the checking, because it is the one that must reach the old server. */
import { type ImportReport, type ImportWish, importWishSchema } from "@quorate/config/import-wish.ts";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import type { OpenCluster } from "../cluster/files.ts";
import { clientAddresses } from "../connect.ts";
import { bad } from "../machine/places.ts";
import { grpcAddress, leaderNode } from "../sightings.ts";
import { answer, counted, say } from "../voice.ts";
import { parseSource } from "./url.ts";

export type SourceOptions = {
  readonly database?: string;
  readonly passwordFile?: string;
  readonly oneWay?: boolean;
};

const checkTimeoutMs = 300_000;

export function wishOf(cluster: OpenCluster, url: string, options: SourceOptions): ImportWish {
  const { source, secret } = parseSource(url, options.passwordFile, process.env);
  const { database = source.database, oneWay } = options;
  const wish = importWishSchema.safeParse({
    source,
    secret,
    database,
    address: clientAddresses(cluster),
    oneWay,
  });
  if (!wish.success) {
    throw bad(z.prettifyError(wish.error));
  }
  return wish.data;
}

export const isBlocked = ({ findings }: ImportReport): boolean =>
  findings.some(({ level }) => level === "blocks");

/** Says what it finds. */
export async function examine(cluster: OpenCluster, wish: ImportWish): Promise<ImportReport> {
  const report = await manage(grpcAddress(await leaderNode(cluster)), "checkImport", wish, checkTimeoutMs);
  const { host, port, database } = wish.source;
  if (report.source !== null) {
    const { version, tables, size } = report.source;
    say(`${host}:${port}/${database}: PostgreSQL ${version}, ${counted(tables, "table")}, ${size}`);
  }
  for (const { level, text, mend } of report.findings) {
    say(`${level.padEnd(7)} ${text}`);
    for (const line of mend) {
      say(`          ${line}`);
    }
  }
  return report;
}

/** False if anything blocks. */
export async function check(cluster: OpenCluster, url: string, options: SourceOptions): Promise<boolean> {
  const report = await examine(cluster, wishOf(cluster, url, options));
  const ok = !isBlocked(report);
  say(ok ? "Nothing blocks the import." : "Mend what blocks the import, and check again.");
  answer({ ok, ...report });
  return ok;
}
