/** Which of several idle connections a client gets. */
import type { Connection } from "./connection.ts";
import type { Waiter } from "./waiters.ts";

/** The client's last one, or else one with its settings, if that is near the top: what was used last is warmest. */
function choose(idle: readonly Connection[], client: Waiter): number {
  const top = idle.length - 1;
  const stop = Math.max(0, top - 15);
  for (let at = top; at >= stop; at--) {
    if (idle[at]?.usage.last === client) {
      return at;
    }
  }
  const { settings, baseline } = client;
  for (let at = top; at >= stop; at--) {
    const { state } = idle[at] as Connection;
    const hasNames = baseline === undefined || state.placeholders.same(baseline.placeholders);
    const hasDefaults = baseline?.defaults === undefined || state.defaults?.same(baseline.defaults) !== false;
    if (state.settings === settings && hasNames && hasDefaults && state.suits(client.startup)) {
      return at;
    }
  }
  const suited = idle.findLastIndex(({ state }) => state.suits(client.startup));
  return suited < 0 ? top : suited;
}

export function takeIdle(idle: Connection[], client: Waiter): Connection {
  const best = choose(idle, client);
  const server = idle[best] as Connection;
  for (let at = best + 1; at < idle.length; at++) {
    idle[at - 1] = idle[at] as Connection;
  }
  idle.pop();
  return server;
}
