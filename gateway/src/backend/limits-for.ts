/** The limits of one database and user: the general ones, then every override that fits, the last one wins. Pure. */

import type { Config } from "../config/config.ts";
import type { PoolLimits } from "./pool-host.ts";
import { nameOf } from "./turns.ts";

export function limitsFor(config: Config, database: string, user: string): PoolLimits {
  const { requestMs, transactionMs, idleInTransactionMs, clientIdleMs, resultRows, resultBytes } =
    config.limits;
  let limits: PoolLimits = {
    ...config.pool,
    requestMs,
    transactionMs,
    idleInTransactionMs,
    clientIdleMs,
    resultRows,
    resultBytes,
    clients: Number.POSITIVE_INFINITY,
    clientsOf: -1,
    running: 0,
    runningOf: "",
  };
  for (const [at, override] of config.overrides.entries()) {
    const { database: ofDatabase, user: ofUser, ...given } = override;
    if (ofDatabase !== undefined && ofDatabase !== database) {
      continue;
    }
    if (ofUser !== undefined && ofUser !== user) {
      continue;
    }
    const said = Object.entries(given).filter(([, value]) => value !== undefined);
    limits = {
      ...limits,
      ...Object.fromEntries(said),
      ...(given.clients !== undefined && { clientsOf: at }),
      ...(given.running !== undefined && { runningOf: nameOf(override) }),
    };
  }
  return limits;
}
