/** Where a backup that is made on one node finds the data of another one. Pure. */
import { readReport } from "./backup-report.ts";
import type { RemotePostgres } from "./pgbackrest-conf.ts";

/** Of a node's status. */
export type ReachableNode = {
  readonly host: string;
  readonly pgPort: number;
  readonly backup?: string | undefined;
};

/** How a backup that is made here reaches another node's data; null: not at all. */
export function placeOf(
  other: ReachableNode,
  own: { readonly host: string; readonly tls: boolean },
): RemotePostgres | null {
  const report = readReport(other.backup);
  if (report === null) {
    return null;
  }
  const { dataDirectory, socketDirectory, tlsPort, conf } = report.place;
  const place = { dataDirectory, socketDirectory, port: other.pgPort };
  if (other.host === own.host) {
    return place;
  }
  if (!own.tls || tlsPort === null || conf === null) {
    return null;
  }
  return { ...place, tls: { host: other.host, port: tlsPort, conf } };
}
