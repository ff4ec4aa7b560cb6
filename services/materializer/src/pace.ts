/** Sessions whose bulk work leaves most processor time to the application. extension/src/workflows/pace.c does the pacing. */
import { availableParallelism } from "node:os";
import type { Server } from "./server.ts";

/**
 * Of a node's cores. The nodes of other shards are taken to be as large as this one. Decoding gets more, because it must
 * keep up with the application's writes.
 */
const shares = { bulk: 1 / 8, decoding: 1 / 4 } as const;

/** Returns the server for the sessions of bulk work. They must hold no lock for which the application waits. */
export type Pacing = (server: Server, work?: keyof typeof shares) => Server;

export const unpaced: Pacing = (server) => server;

/** A server that lacks the setting works at full speed. */
export const paced: Pacing = (server, work = "bulk") => ({
  ...server,
  paceSql: `select set_config(name, '${shares[work] * availableParallelism()}', false) from pg_settings where name = 'quorate.background_cores';`,
});
