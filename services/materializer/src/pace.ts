/** Sessions whose bulk work leaves most processor time to the application. extension/src/workflows/pace.c does the pacing. */
import { availableParallelism } from "node:os";
import type { Server } from "./server.ts";

/** Of a node's cores. The nodes of other shards are taken to be as large as this one. */
const share = 1 / 8;

/**
 * Returns the server for the sessions of bulk work. They must hold no lock for which the application waits. Decoding is
 * never paced, because it must keep up with the application's writes.
 */
export type Pacing = (server: Server) => Server;

export const unpaced: Pacing = (server) => server;

const paceSql = `select set_config(name, '${share * availableParallelism()}', false) from pg_settings where name = 'quorate.background_cores';`;

/** A server that lacks the setting works at full speed. So does a foreign one, where our role may not change it. */
export const paced: Pacing = (server) => (server.isOurs ? { ...server, paceSql } : server);
