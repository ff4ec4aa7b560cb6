/** quorate node join: the new machine's half of a join (lib/config/src/joining.ts). */

import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import {
  hostPort,
  messageOf,
  postgresUser,
  QuorateError,
  removeDurable,
  run,
  runAsPostgres,
  sleep,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import {
  handleOf,
  type JoinRequest,
  type JoinSpec,
  keyOf,
  newToken,
  proofOf,
  proofSchema,
  type Welcome,
  welcomeSchema,
} from "@quorate/config/joining.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { parseAddresses, portsFrom } from "../../deployment/places.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import { say, warn } from "../../report.ts";
import { printable } from "../../status/log-lines.ts";
import { pgbackrestProgram } from "../../upgrades/installation.ts";
import { post } from "./greeting.ts";
import {
  checkEmpty,
  checkMachine,
  checkMinor,
  configText,
  hasAdoption,
  inNewDirectory,
  type Machine,
  writeNode,
} from "./node-files.ts";
import { rehearseStart } from "./rehearsal.ts";

export type JoinOptions = {
  /** Nodes of the cluster. */
  readonly through: string;
  readonly token: string;
  readonly wish: JoinSpec;
  /** Without an address: the one from which this machine reaches the leader. */
  readonly machine: Omit<Machine, "address"> & { readonly address?: string | undefined };
  /** All nodes of the cluster are on this machine. */
  readonly isLocal?: boolean;
  readonly systemd?: boolean | undefined;
};

type Server = { readonly host: string; readonly port: number };

const patienceMs = 180_000;
const askAgainMs = 500;
/** Applications are waiting during a takeover. */
const askAgainInPauseMs = 100;
/** To home's leader, from there to a node of a new shard, and to that shard's leader. */
const maxHops = 3;

async function askAt(
  first: Server,
  options: JoinOptions,
  own: Pick<JoinRequest, "claim" | "dryRun">,
): Promise<Welcome> {
  const { token, wish, machine } = options;
  const key = keyOf(token);
  // Nothing secret is sent, and nothing is believed without the proof.
  const greet = (server: Server) =>
    post({ ...server, path: "/authority", rejectUnauthorized: false }, { handle: handleOf(key) });
  let [leader, greeted] = [first, await greet(first)];
  for (let hops = 0; hops < maxHops && greeted.refusal?.leader !== undefined; hops++) {
    leader = greeted.refusal.leader;
    greeted = await greet(leader);
  }
  const { json, refusal, ownAddress } = greeted;
  if (refusal !== undefined) {
    throw new Error(refusal.problem);
  }
  const { authority, proof } = proofSchema.parse(json);
  if (proof !== proofOf(key, authority)) {
    throw cliErrors.error(
      "refused",
      `${leader.host} can't prove that it knows the token. Somebody may be intercepting the connection`,
    );
  }
  // Any name may lead there. Only nodes have certificates for servers.
  const trusted = { ...leader, path: "/join", ca: authority, checkServerIdentity: () => undefined };
  const asked: JoinRequest = {
    ...own,
    token,
    wish,
    host: machine.address ?? ownAddress,
    ports: portsFrom(machine.port),
    hasGenerations: true,
    canFound: true,
  };
  const answered = await post(trusted, asked);
  if (answered.refusal !== undefined) {
    throw new Error(answered.refusal.problem);
  }
  return welcomeSchema.parse(answered.json);
}

/** The first node may still be starting. */
async function ask(options: JoinOptions, own: Pick<JoinRequest, "claim" | "dryRun">): Promise<Welcome> {
  const deadlineMs = performance.now() + patienceMs;
  const said = new Set<string>();
  while (performance.now() < deadlineMs) {
    for (const { host, ports } of parseAddresses(options.through)) {
      try {
        return await askAt({ host, port: ports.http }, options, own);
      } catch (error) {
        if (error instanceof QuorateError) {
          throw error;
        }
        const line = `waiting for ${hostPort(host, ports.http)}: ${messageOf(error)}`;
        if (!said.has(line)) {
          warn(printable(line));
        }
        said.add(line);
      }
    }
    await sleep(hasAdoption(options.machine.dir) ? askAgainInPauseMs : askAgainMs);
  }
  throw cliErrors.error(
    "node_unreachable",
    `could not join in ${patienceMs / 1_000} s. Check the address and the firewall, then run the same command again`,
  );
}

const claimFile = (dir: string): string => path.join(nodePaths(dir).state, "claim");

function claimIn(dir: string): string {
  return existsSync(claimFile(dir)) ? readFileSync(claimFile(dir), "utf8") : newToken();
}

/** Changes nothing, and the token stays valid. */
export async function planJoin(options: JoinOptions) {
  const claim = claimIn(options.machine.dir);
  const planned = await ask(options, { claim, dryRun: true });
  const machine = { ...options.machine, address: planned.node.host };
  return { claim, machine, planned, text: await configText(machine, planned) };
}

/** A leader that can't write there archives nothing. */
export async function checkShared(directory: string): Promise<void> {
  const repository = path.join(directory, "repository");
  const hangs = (): never => {
    throw bad(`the backups in ${directory} don't answer: check the mount, then run the same command again`);
  };
  const probe = { cwd: "/", okCodes: [0, 1], timeoutMs: 15_000, onKilled: () => undefined };
  const found = await run("stat", ["--format=%u", "--", repository], probe).catch(hangs);
  if (found.code !== 0) {
    throw bad(
      `the cluster's backups are in ${directory}, which all machines must share: mount it here, then run the same command again`,
    );
  }
  if ((await runAsPostgres("test", ["-w", repository], probe).catch(hangs)).code !== 0) {
    const own = postgresUser()?.uid ?? process.getuid?.();
    throw bad(
      `this node would run as user ${own}, who can't write the backups in ${directory}: they belong to user ${found.stdout.trim()}. ` +
        'Give the user postgres the same user id on all machines ("usermod --uid"), then run the same command again',
    );
  }
}

async function checkForJoin(machine: Machine, backup: Welcome["shared"]["backup"]): Promise<void> {
  await checkMachine(machine);
  if (backup !== undefined) {
    await pgbackrestProgram();
  }
  const repository = backup?.["repository"] as { type: string; path: string } | undefined;
  if (repository?.type === "posix") {
    await checkShared(repository.path);
  }
}

type Checked = { readonly claim: string; readonly machine: Machine };

async function checkWithLeader(options: JoinOptions): Promise<Checked> {
  const { claim, machine, planned } = await planJoin(options);
  await checkForJoin(machine, planned.shared.backup);
  await checkMinor([planned.postgres], planned.shared.major);
  return { claim, machine };
}

export async function joinNode(options: JoinOptions): Promise<Welcome> {
  const { through, token, machine: given } = options;
  checkEmpty(given.dir);
  // "quorate node follow" has made a standby here.
  const adoption = hasAdoption(given.dir) ? await import("./adopt/other-nodes.ts") : undefined;
  // What is done before the pause of a takeover isn't repeated during it.
  let checked: Checked | undefined;
  await adoption?.awaitTakeover(given.dir, through, token, async (ownAddress, backup) => {
    const machine = { ...given, address: given.address ?? ownAddress };
    await checkForJoin(machine, backup);
    if (checked === undefined) {
      await rehearseStart(given.dir, options.systemd === true);
    }
    checked = { claim: claimIn(given.dir), machine };
  });
  const { claim, machine } = checked ?? (await checkWithLeader(options));
  return inNewDirectory(machine.dir, async () => {
    await writeDurable(claimFile(machine.dir), claim);
    const welcome = await ask({ ...options, machine }, { claim, dryRun: false });
    await writeNode(machine, welcome, async (config, withMajor) => {
      await adoption?.takeCopy(config, token);
      let { record } = welcome;
      if (welcome.restores !== undefined) {
        const { origin, point: name, backupSet, cut } = welcome.restores;
        const { restoreMachine } = await import("./restore-data.ts");
        const from = { origin, target: { kind: "name", name } as const, backupSet, cut };
        record = {
          ...record,
          inheritedPolicy: (await restoreMachine(from, config, withMajor)).inheritedPolicy,
        };
      }
      if (welcome.founds !== undefined) {
        await writeCheckedJson(nodePaths(machine.dir).founding, welcome.founds);
      }
      return record;
    });
    await adoption?.endAdoption(machine.dir);
    await removeDurable(claimFile(machine.dir));
    const { id, zone, host } = welcome.node;
    const next =
      welcome.founds === undefined
        ? "It counts towards the quorum when it has copied the data"
        : "It is the first node of that shard";
    const { cluster } = welcome.shared;
    say(
      options.isLocal === true
        ? `${id} joins the cluster ${cluster}, in zone ${zone}`
        : `This machine is node ${id} of the cluster ${cluster}: ${host}, zone ${zone}. ${next}.`,
    );
    if (zone === id && options.isLocal !== true) {
      say("Without --zone, a node is a zone of its own, as if no other machine could fail together with it.");
    }
    return welcome;
  });
}
