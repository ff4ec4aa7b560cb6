/** quorate web login | revoke, and what the nodes know about logins. */

import { hostPort, messageOf } from "@quorate/common";
import { generationOf, type Revocation } from "@quorate/config/cluster-record.ts";
import { isLoopback } from "@quorate/config/config-file.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress } from "../deployment/observe.ts";
import { listedShards, withHomeAuthority } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { recordEvent } from "../status/events.ts";
import { tokenOf } from "./web-token.ts";
import type { Place, Role } from "./web-types.ts";

const askTimeoutMs = 10_000;
/** For the other nodes, after the first has answered. */
const stragglersMs = 500;
const maxHours = 24 * 365;

const addressesOf = (shards: readonly Shard[]): string[] =>
  shards.flatMap(({ file }) => file.nodes.map(grpcAddress));

const nobodyAnswers = (): Promise<never> =>
  Promise.reject(
    cliErrors.error(
      "node_unreachable",
      'no node answers, so logins can neither be made nor checked: see "quorate status"',
    ),
  );

/** The key that signs logins is derived from home's certificate authority, so any shard that shares it can be asked. */
export function askKey(shards: readonly Shard[]): Promise<string> {
  const addresses = addressesOf(withHomeAuthority(shards));
  return Promise.any(addresses.map((address) => manage(address, "loginKey", {}, askTimeoutMs))).catch(
    nobodyAnswers,
  );
}

/** All that any node knows of. */
export async function askRevocations(shards: readonly Shard[]): Promise<Revocation[]> {
  const known: Revocation[] = [];
  const asked = addressesOf(shards).map(async (address) => {
    known.push(...((await manage(address, "record", {}, askTimeoutMs)).revokedLogins ?? []));
  });
  await Promise.any(asked).catch(nobodyAnswers);
  await Promise.race([
    Promise.allSettled(asked),
    new Promise((resolve) => setTimeout(resolve, stragglersMs).unref()),
  ]);
  return known;
}

export function placesOf(shards: readonly Shard[]): Place[] {
  return shards.flatMap(({ file }) =>
    (file.orchestrators.length === 0
      ? file.nodes.map((node) => ({ ...node, httpPort: node.ports.http }))
      : file.orchestrators
    )
      .filter(({ httpPort }) => httpPort !== 0)
      .map(({ id, host, httpPort }) => ({
        id: shards.length > 1 ? `${file.cluster}/${id}` : id,
        url: `${isLoopback(host) ? "http" : "https"}://${hostPort(host, httpPort)}/`,
      })),
  );
}

function checkName(name: string): void {
  if (!/^\w[\w.@-]{0,63}$/.test(name)) {
    throw bad(`"${name}" is not a valid name for a login: use at most 64 letters, digits and . _ @ -`);
  }
}

async function makeLogin(home: Shard, name: string, role: Role, hours: number) {
  const shards = await listedShards(home);
  const [key, revoked] = await Promise.all([askKey(shards), askRevocations(shards)]);
  const expiresAtMs = Date.now() + hours * 3_600_000;
  const token = tokenOf({ name, role, expiresAtMs, generation: generationOf(name, revoked) }, key);
  const links = placesOf(shards).map(({ url }) => `${url}#login=${token}`);
  return { name, role, expiresAt: new Date(expiresAtMs).toISOString(), token, links };
}

/** For whoever has started a local cluster. */
export const localLink = async (home: Shard): Promise<string | null> =>
  (await makeLogin(home, "local", "operate", 24)).links[0] ?? null;

const note = (home: Shard, outcome: string): Promise<number> =>
  recordEvent(home, {
    by: "operator",
    kind: "planned",
    row: "login",
    reason: "requested by an operator",
    outcome,
    ok: true,
    durationMs: 0,
  });

export async function login(home: Shard, name: string, { role, hours }: { role: Role; hours: number }) {
  checkName(name);
  if (hours > maxHours) {
    throw bad(`a login is valid for a year at most: use --hours ${maxHours}, or less`);
  }
  const made = await makeLogin(home, name, role, hours);
  const allowed = `${name} may ${role} until ${made.expiresAt.slice(0, 16).replace("T", " ")} UTC`;
  await note(home, allowed);
  say([`${allowed}. Each link logs in, so keep it like a password:`, ...made.links].join("\n  "));
  return made;
}

export async function revoke(home: Shard, name: string) {
  checkName(name);
  const shards = await listedShards(home);
  const generation = generationOf(name, await askRevocations(shards)) + 1;
  const results = await Promise.allSettled(
    shards.map((shard) => askLeader(shard, "revokeLogins", { name, generation })),
  );
  const failed = results.find((result) => result.status === "rejected");
  if (failed !== undefined) {
    throw cliErrors.error(
      "refused",
      `logins of ${name} may still work: ${messageOf(failed.reason)}. Then run the command again`,
    );
  }
  await note(home, `revoked the logins of ${name}`);
  say(`All logins of ${name} are revoked. Open pages notice within seconds.`);
  return { name, generation };
}
