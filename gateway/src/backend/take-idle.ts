/** Which of several idle connections a client gets. */
import type { Connection } from "./connection.ts";
import type { Waiter } from "./waiters.ts";

/** Takes out the one with the client's settings if it is near the top: what was used last is warmest. */
export function takeIdle(idle: Connection[], client: Waiter): Connection {
  const stop = Math.max(0, idle.length - 16);
  let best = idle.length - 1;
  for (let at = idle.length - 1; at >= stop; at--) {
    const server = idle[at] as Connection;
    if (server.tenancy.last === client) {
      best = at;
      break;
    }
    const { settings } = client;
    if (server.state.settings === settings && idle[best]?.state.settings !== settings) {
      best = at;
    }
  }
  const server = idle[best] as Connection;
  for (let at = best + 1; at < idle.length; at++) {
    idle[at - 1] = idle[at] as Connection;
  }
  idle.pop();
  return server;
}
