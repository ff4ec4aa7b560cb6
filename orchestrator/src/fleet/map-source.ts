/** Asks the leader of the cluster that keeps a fleet's map. No gateway is needed for that. */
import { readFileSync } from "node:fs";
import { readSecret } from "@quorate/config/config-file.ts";
import pg from "pg";

type Endpoint = { readonly host: string; readonly port: number };

const timeoutMs = 10_000;

/** One question at a time. The connection is kept until it fails, or the leader changes. */
export function mapSource(leader: () => Endpoint | undefined, caFile: string, passwordFile: string) {
  let open: pg.Client | undefined;
  const close = (): void => {
    open?.end().catch(() => undefined);
    open = undefined;
  };
  return async (sql: string): Promise<string> => {
    const at = leader();
    try {
      if (at === undefined) {
        throw new Error("the fleet's own cluster has no leader");
      }
      if (open?.host !== at.host || open.port !== at.port) {
        close();
        open = new pg.Client({
          ...at,
          user: "quorate_gateway",
          database: "postgres",
          password: readSecret(passwordFile, "the map's password"),
          ssl: { ca: readFileSync(caFile), host: at.host },
          connectionTimeoutMillis: timeoutMs,
          query_timeout: timeoutMs,
        }).on("error", () => undefined);
        await open.connect();
      }
      return String((await open.query({ text: sql, rowMode: "array" })).rows[0]?.[0]);
    } catch (error) {
      close();
      throw error;
    }
  };
}
