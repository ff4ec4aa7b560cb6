/** How imports (imports/) attach to pools and sessions, which know nothing else about them. */
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "./connection.ts";
import type { Pool } from "./pool.ts";

export interface ImportHooks {
  /** Whether a new connection must also run `guideSql`, to learn which import decides where this database is served. */
  lacksGuide(database: string): boolean;
  readonly guideSql: string;
  /** A new connection of this pool has found that its database is an import, or follows the import `guide`. */
  found(pool: Pool, guide: string | undefined): void;
  /** Rewords the error of a login at the old server, because the client believes that it talks to Quorate. */
  explainRefusedLogin(error: WireError, server: Connection, user: string): WireError;
  /** The side that does not serve has refused this request's write. Returns whether the request may be repeated. */
  mayRepeatRefused(database: string, request: object, nowMs: number): boolean;
}
