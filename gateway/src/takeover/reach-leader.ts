/** A process that takes over looks first whether it can serve: otherwise the clients stay where they are. */
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { SecureContext } from "node:tls";
import type { Logger } from "@quorate/common";
import { clientContext } from "@quorate/wire/secure-context.ts";
import type { Config } from "../config/config.ts";
import type { LeaderSource } from "../route/leader-source.ts";
import { NetTransport } from "../transport/net-transport.ts";

export type Address = { readonly host: string; readonly port: number };

const patienceMs = 10_000;
const connectMs = 3_000;
const lookAgainMs = 50;

/**
 * Returns when it can be reached. Throws if only the process before this one reaches its leader (`theirs`). If both
 * reach none, clients lose nothing by coming here.
 */
export async function reachLeader(
  leaders: LeaderSource,
  { sidecarTls }: Config,
  theirs: Address | undefined,
  log: Logger,
): Promise<void> {
  const context = sidecarTls && clientContext(readFileSync(sidecarTls.ca));
  const stopAtMs = performance.now() + patienceMs;
  let problem: string | undefined;
  do {
    const { leader } = leaders.view;
    problem =
      leader === undefined ? "no leader is known" : (leader.refusal ?? (await problemOf(leader, context)));
    if (problem === undefined) {
      return;
    }
    await sleep(lookAgainMs);
  } while (performance.now() < stopAtMs);
  if (theirs !== undefined && (await problemOf(theirs, undefined)) === undefined) {
    throw new Error(
      `this gateway reaches no server (${problem}), but the one that runs does: it goes on with its clients`,
    );
  }
  log.warn({ problem }, "no server can be reached, neither by the process before this one");
}

/** Why no connection can be made; undefined: it can. */
function problemOf({ host, port }: Address, context: SecureContext | undefined): Promise<string | undefined> {
  return new Promise((resolve) => {
    const transport = new NetTransport((error) => resolve(String(error)));
    const options = { host, port, timeoutMs: connectMs, ...(context && { tls: { context } }) };
    const link = transport.connect(options, {
      connected() {
        link.destroy();
        resolve(undefined);
      },
      data() {},
      drained() {},
      closed: (reason) => resolve(reason),
    });
  });
}
