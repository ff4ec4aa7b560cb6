/** quorate certs rotate | revoke, for nodes of `init` and `join`. They keep the authority; its key never comes here. */
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import {
  type Condition,
  compareAuthorities,
  conditionOf,
  coversRevoked,
  holderOf,
  isHostName,
  isRotating,
  isSignedBy,
  mergeRevoked,
  messageOf,
  validGeneration,
} from "@quorate/common";
import { generationOf } from "@quorate/config/cluster-record.ts";
import { backupClient } from "@quorate/config/machine-files.ts";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { accessOf, type Deployment, filesOf } from "../deployment/deployment.ts";
import { askLeader, grpcAddress } from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { recordEvent } from "../status/events.ts";
import { sayRotated } from "./rotation-advice.ts";

type Asked = { readonly id: string; readonly address: string };
type Heard = Asked & { readonly trust: ReplyOf<"trust"> };
type Survey = {
  readonly heard: Heard[];
  readonly away: (Asked & { readonly problem: string; readonly condition: Condition | undefined })[];
};

const askTimeoutMs = 20_000;
/** Programs of the cluster have these names. */
const ownNames = [backupClient, "gateway", "kubernetes"];

async function survey(shards: readonly Deployment[]): Promise<Survey> {
  const found: Survey = { heard: [], away: [] };
  const nodes = shards
    .flatMap(({ file }) => file.nodes)
    .map((node) => ({ id: node.id, address: grpcAddress(node) }));
  const answers = await Promise.allSettled(
    nodes.map(({ address }) => manage(address, "trust", {}, askTimeoutMs)),
  );
  for (const [at, node] of nodes.entries()) {
    const result = answers[at];
    if (result?.status === "fulfilled") {
      found.heard.push({ ...node, trust: result.value });
    } else {
      found.away.push({
        ...node,
        problem: messageOf(result?.reason),
        condition: conditionOf(result?.reason),
      });
    }
  }
  return found;
}

/** The node with the newest authority. */
function newestOf({ heard, away }: Survey): Heard {
  const [newest] = heard.toSorted((a, b) => compareAuthorities(b.trust, a.trust));
  if (newest === undefined) {
    const { id, problem } = away[0] ?? {};
    throw cliErrors.error("refused", `${id}: ${problem}. Nothing was changed`);
  }
  return newest;
}

const ownCertificate = (cluster: Deployment): X509Certificate =>
  new X509Certificate(readFileSync(accessOf(cluster).tls?.cert ?? ""));

const note = (home: Deployment, outcome: string): Promise<unknown> =>
  recordEvent(home, {
    by: "operator",
    kind: "planned",
    row: "certificates",
    reason: "requested by an operator",
    outcome,
    ok: true,
    durationMs: 0,
  }).catch(() => undefined);

async function spread(from: Heard, nodes: readonly Heard[]): Promise<void> {
  for (const { id, address, trust } of nodes) {
    if (id !== from.id && compareAuthorities(from.trust, trust) > 0) {
      await manage(address, "fetchAuthority", { from: from.address });
    }
  }
}

/** `quorate up --as-machines` has made files for the command line and for clients. */
async function renewLocalFiles(cluster: Deployment, { address, trust }: Heard): Promise<void> {
  const files = filesOf(cluster);
  if (files.storeCredential !== undefined) {
    const credential = await manage(address, "issueOperator", { name: "local", days: 3_650 });
    await files.storeCredential(trust.roots.join(""), credential);
  }
}

function checkRetirement(home: Deployment, { heard, away }: Survey, { trust }: Heard): void {
  const refuse = (why: string): Error =>
    cliErrors.error("refused", `${why}. The old authority is still trusted`);
  const [absent] = away;
  if (absent !== undefined) {
    throw refuse(
      `${absent.id} doesn't answer, and may have only an old certificate. Bring it back, or remove or replace it`,
    );
  }
  const waiting = heard.find((each) => each.trust.waitsFor !== undefined);
  if (waiting !== undefined) {
    throw refuse(`${waiting.id}: ${waiting.trust.waitsFor}. Try again in a minute`);
  }
  if (!isSignedBy(ownCertificate(home), trust.roots[0] ?? "")) {
    throw refuse(
      'your own certificate would stop working. Make a new one with "quorate certs operator NAME", and use that',
    );
  }
}

export async function rotate(home: Deployment, { retire = false }: { retire?: boolean }) {
  const inFiles = filesOf(home).authority;
  if (inFiles !== undefined) {
    return inFiles.rotate(retire);
  }
  const shards = await listedShards(home);
  let found = await survey(shards);
  let newest = newestOf(found);
  if (retire && newest.trust.version === 0) {
    throw bad('there is no old authority: begin with "quorate certs rotate"');
  }
  // What an interrupted command has begun is finished first.
  await spread(newest, found.heard);
  if (retire === isRotating(newest.trust)) {
    if (retire) {
      await renewLocalFiles(home, newest);
      found = await survey(shards);
      checkRetirement(home, found, newest);
    }
    const step = retire ? "retire" : "rotate";
    const trust = await manage(newest.address, "changeAuthority", { step, version: newest.trust.version });
    newest = { ...newest, trust };
    await spread(newest, found.heard);
    await note(home, retire ? "retired the old authority" : "made a new authority");
  }
  await renewLocalFiles(home, newest);
  const away = found.away.map(({ id }) => id);
  if (away.length > 0) {
    say(`No answer from ${away.join(", ")}. A node that comes back fetches the change by itself.`);
  }
  sayRotated(
    retire,
    '"quorate secret authority"',
    'Give each operator a new certificate, with "quorate certs operator NAME", and new logins for the web page.',
  );
  return { version: newest.trust.version, retired: retire, nodes: found.heard.map(({ id }) => id), away };
}

export async function revoke(home: Deployment, name: string) {
  if (!isHostName(name)) {
    throw bad(
      `"${name}" can't be the name in a certificate: use the name of an operator, or of a removed node`,
    );
  }
  const inFiles = filesOf(home).authority;
  if (inFiles !== undefined) {
    return inFiles.revoke(name);
  }
  const shards = await listedShards(home);
  if (shards.some(({ file }) => file.nodes.some(({ id }) => id === name))) {
    throw bad(`${name} is a node: "quorate node remove" and "quorate node replace" revoke its certificates`);
  }
  if (ownNames.includes(name)) {
    throw bad(`the cluster needs the name ${name} itself: use "quorate certs rotate"`);
  }
  if (holderOf(ownCertificate(home).subject).name === name) {
    throw bad(
      `you would lock yourself out before the command has finished: use a certificate with another name, or run this on a node's machine`,
    );
  }
  const before = await survey(shards);
  newestOf(before);
  const known = mergeRevoked(...before.heard.map(({ trust }) => trust.revoked));
  const revoked = [{ name, generation: validGeneration(name, known) + 1 }];
  for (const shard of shards) {
    try {
      await askLeader(shard, "revokeCertificates", { revoked });
      const { revokedLogins = [] } = await askLeader(shard, "record", {});
      await askLeader(shard, "revokeLogins", { name, generation: generationOf(name, revokedLogins) + 1 });
    } catch (error) {
      throw cliErrors.error(
        "refused",
        `certificates of ${name} may still work: ${messageOf(error)}. Then run the command again`,
      );
    }
  }
  const after = await survey(shards);
  const unaware = [
    ...after.away.filter(({ condition }) => condition !== "certificate_revoked"),
    ...after.heard.filter(({ trust }) => !coversRevoked(trust.revoked, revoked)),
  ].map(({ id }) => id);
  await note(home, `revoked the certificates of ${name}`);
  say(`All present certificates and web logins of ${name} are revoked, and their connections end.`);
  say("Check the name's spelling: the cluster keeps no list of issued certificates.");
  if (unaware.length > 0) {
    say(`Not yet on ${unaware.join(", ")}: a node learns of the revocation when it is back.`);
  }
  say(
    'A stolen certificate may have been used to issue others. In that case, also run "quorate certs rotate".',
  );
  return { ...revoked[0], away: unaware };
}
