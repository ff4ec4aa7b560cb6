/** quorate node init | follow | join | rebuild | run: from options or variables to a running node. */

import { existsSync } from "node:fs";
import path from "node:path";
import { formats, livePid, messageOf, stamped, usualHost, writeCheckedJson } from "@quorate/common";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import { newToken, type Welcome } from "@quorate/config/joining.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { backupOption, backupOptionOfCopy } from "@quorate/control/backups/backup-option.ts";
import { withChoice } from "@quorate/control/backups/chosen-repository.ts";
import { endingWithDoubts } from "@quorate/control/backups/newest-commits.ts";
import { findNode } from "@quorate/control/deployment/deployment.ts";
import { anyNode, describeAll, grpcAddress } from "@quorate/control/deployment/observe.ts";
import {
  defaultPort,
  formatAddress,
  nodeDir,
  nodeSpecOf,
  parseHost,
  parsePort,
  portsFrom,
} from "@quorate/control/deployment/places.ts";
import { findCluster, leaveContext, type Target } from "@quorate/control/deployment/target.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { type InitRequest, initNode, planFirstNode } from "@quorate/control/providers/machines/init.ts";
import { joinNode, planJoin } from "@quorate/control/providers/machines/join.ts";
import {
  checkMachine,
  checkMinor,
  checkNoAdoption,
  configText,
  inNewDirectory,
  listenForName,
  writeNode,
} from "@quorate/control/providers/machines/node-files.ts";
import {
  type Asked,
  type MadeNode,
  madeBySameRequest,
  rememberRequest,
} from "@quorate/control/providers/machines/same-request.ts";
import {
  checkSystemd,
  giveToPostgres,
  runInForeground,
  startBySystemd,
} from "@quorate/control/providers/machines/service.ts";
import { reporter, say, shellWord } from "@quorate/control/report.ts";
import { securityWarnings } from "@quorate/control/status/postgres-security.ts";
import { isRoot, versionOfPrograms } from "@quorate/control/upgrades/installation.ts";
import { followInstallation } from "@quorate/control/upgrades/prepare.ts";
import { manage } from "@quorate/proto/management.ts";
import { parseHostNames, parseMajor, parseResourceManagerId } from "./options.ts";

type Texts = { readonly [name in (typeof variables)[number]]?: string | undefined };
export type MachineOptions = Omit<Texts, "backup"> & {
  /** False: the user has chosen to have no backups. */
  readonly backup?: string | false | undefined;
  readonly dir?: string;
  readonly single?: boolean;
  readonly adopt?: string;
  readonly passwordFile?: string;
  readonly acceptLoss?: boolean;
  readonly dryRun?: boolean;
  readonly timeline?: number;
  readonly repository?: RepositoryChoice;
  readonly observer?: boolean;
  readonly set?: Readonly<Record<string, string>>;
  readonly printConfig?: boolean;
  readonly systemd?: boolean;
  readonly start?: boolean;
};

/** Options that may also come from a variable: fromBackup is QUORATE_FROM_BACKUP. */
const variables = [
  "address",
  "listen",
  "port",
  "names",
  "id",
  "zone",
  "region",
  "cluster",
  "major",
  "resourceManagerId",
  "locale",
  "backup",
  "token",
  "tokens",
  "peers",
  "appPassword",
  "fromBackup",
  "toTime",
  "toLsn",
  "toName",
  "backupSet",
] as const;

/** Takes them out of the environment, so that Postgres doesn't inherit secrets. */
function withVariables(options: MachineOptions): MachineOptions {
  const found = variables.flatMap((name) => {
    const variable = `QUORATE_${name.replace(/[A-Z]/g, "_$&").toUpperCase()}`;
    const value = process.env[variable];
    delete process.env[variable];
    return value ? [[name, name === "backup" && value === "none" ? false : value]] : [];
  });
  return { ...Object.fromEntries(found), ...options };
}

/** The value may come from a variable, so the command line's parser hasn't checked it. */
function parseOption<T>(option: string, text: string, parse: (text: string) => T): T {
  try {
    return parse(text);
  } catch (error) {
    throw bad(`${option} "${text}" is invalid. ${messageOf(error)}`);
  }
}

async function machineFor({ dir, address, listen, port, names, systemd }: MachineOptions) {
  if (systemd === true) {
    await checkSystemd(nodeDir(dir));
  }
  const host = address === undefined ? undefined : parseHost(address);
  return {
    dir: nodeDir(dir),
    address: host,
    listen: listen === undefined ? await listenForName(host) : usualHost(listen),
    port: port === undefined ? defaultPort : parsePort(port),
    names: names === undefined ? [] : parseOption("--names", names, parseHostNames),
  };
}

async function start(
  { node, shared, mayLackCommits }: Welcome & { readonly mayLackCommits?: string },
  options: MachineOptions,
  tokens: readonly string[],
  asked?: Asked,
): Promise<void> {
  const dir = nodeDir(options.dir);
  const made = { cluster: shared.cluster, node: node.id, address: formatAddress(node), tokens: [...tokens] };
  if (asked !== undefined) {
    await rememberRequest(dir, asked, made);
  }
  if (isRoot()) {
    await giveToPostgres(dir);
  }
  if (leaveContext(dir)) {
    say(`Your commands now go to this node's cluster. "quorate context" shows and changes that.`);
  }
  await runMade({ ...made, changed: true, ...(mayLackCommits && { mayLackCommits }) }, options);
}

async function runMade(
  made: MadeNode & { readonly changed: boolean },
  options: MachineOptions,
): Promise<void> {
  const dir = nodeDir(options.dir);
  if (options.systemd === true) {
    await startBySystemd(dir, made.node);
  }
  await reporter().event({ kind: "ready", result: { ...made, dir } });
  if (options.systemd === true || livePid(nodePaths(dir).pidFile) !== undefined) {
    return;
  }
  if (options.start === false) {
    say(`Start it with: quorate node run --dir ${shellWord(dir)}`);
  } else {
    await runInForeground(dir);
  }
}

/** The options that decide which node a command makes. */
function askedBy(command: string, options: MachineOptions): Asked {
  const names = [...variables, "set", "adopt", "observer", "timeline", "repository", "single"] as const;
  return { command, ...Object.fromEntries(names.map((name) => [name, options[name]])) };
}

/** Returns false if the directory has no node yet. A script that runs again gets the same result as before. */
async function repeat(asked: Asked, options: MachineOptions): Promise<boolean> {
  const dir = nodeDir(options.dir);
  const made = options.printConfig === true ? undefined : await madeBySameRequest(dir, asked);
  if (made !== undefined) {
    say(`This machine is node ${made.node} of the cluster ${made.cluster} already.`);
    if (options.systemd === true) {
      await checkSystemd(dir);
    }
    await runMade({ ...made, changed: false }, options);
  }
  return made !== undefined;
}

const adoption = () => import("@quorate/control/providers/machines/adopt/first-node.ts");

async function checkAdoption(source: string, options: MachineOptions): Promise<void> {
  const { major, settings, access } = await (await adoption()).checkSource(
    source,
    nodeDir(options.dir),
    options,
  );
  say("Nothing blocks the adoption.");
  if (options.backup === undefined) {
    say("The takeover also needs --backup with a place for backups, or --no-backup.");
  }
  await reporter().event({ kind: "ready", result: { ok: true, major, settings, access } });
}

function invite({ node }: Welcome, tokens: readonly string[], { systemd }: MachineOptions): void {
  if (tokens.length > 0) {
    say("Within an hour, run one of these on each other machine, and add its --zone:");
  }
  for (const token of tokens) {
    say(`  quorate node join ${formatAddress(node)} --token ${token}${systemd === true ? " --systemd" : ""}`);
  }
}

export async function follow(url: string, options: MachineOptions): Promise<void> {
  const { followPrimary } = await import("@quorate/control/providers/machines/adopt/other-nodes.ts");
  const result = await followPrimary(nodeDir(options.dir), url, options);
  say('It goes on following in the background. "quorate node init --adopt" takes over (docs/adopt.md).');
  await reporter().event({ kind: "ready", result });
}

export async function init(given: MachineOptions): Promise<void> {
  const options = withVariables(given);
  const { adopt: source } = options;
  if (source === undefined && (options.dryRun ?? options.acceptLoss ?? options.passwordFile) !== undefined) {
    throw bad("--dry-run, --accept-loss and --password-file need --adopt");
  }
  if (source !== undefined && options.dryRun === true) {
    return checkAdoption(source, options);
  }
  const asked = askedBy("init", options);
  if (await repeat(asked, options)) {
    return;
  }
  const { address, ...rest } = await machineFor(options);
  const { backup, appPassword, single, resourceManagerId: id } = options;
  if (address === undefined) {
    throw bad(
      "the address at which other machines reach this one is missing: add --address, or set QUORATE_ADDRESS",
    );
  }
  const readPlace = options.fromBackup === undefined ? backupOption : backupOptionOfCopy;
  const part = typeof backup === "string" ? readPlace(backup, process.env) : undefined;
  const printed = single === true || options.tokens !== undefined ? [] : [newToken(), newToken()];
  const request: InitRequest = {
    ...options,
    machine: { ...rest, address },
    wish: nodeSpecOf(options),
    shared: {
      ...part,
      major: options.major === undefined ? undefined : parseOption("--major", options.major, parseMajor),
      resourceManagerId:
        id === undefined ? undefined : parseOption("--resource-manager-id", id, parseResourceManagerId),
      locale: options.locale,
      secrets: { ...part?.secrets, ...(appPassword && { app: appPassword }) },
    },
    settings: options.set ?? {},
    awaitsOthers: options.tokens !== undefined,
    tokens: options.tokens?.split(",") ?? printed,
  };
  if (options.printConfig === true) {
    process.stdout.write(
      await configText(request.machine, await withChoice(options.repository, () => planFirstNode(request))),
    );
    return;
  }
  if (backup === undefined) {
    throw bad(
      "say where backups go: add --backup s3://bucket/path, or a directory that all machines share. To do without backups, add --no-backup, or set QUORATE_BACKUP=none",
    );
  }
  let isInvited = false;
  const inviteEarly = (planned: Welcome): void => {
    isInvited = true;
    invite(planned, printed, options);
  };
  const welcome =
    source === undefined
      ? await endingWithDoubts(() => withChoice(options.repository, () => initNode(request)))
      : await (await adoption()).initAdopting({ ...request, source, invite: inviteEarly });
  say(
    `This machine is node ${welcome.node.id} of the new cluster ${welcome.shared.cluster}. "quorate url" prints its connection string.`,
  );
  say(
    backup === false
      ? 'It makes NO BACKUPS. "quorate backup set" adds them.'
      : 'Backups are encrypted. Keep the output of "quorate secret backup" in a safe place: no restore works without it.',
  );
  const { binDir } = loadSidecarConfig(path.join(request.machine.dir, machineFiles.config)).postgres;
  for (const warning of securityWarnings([await versionOfPrograms(binDir)])) {
    say(warning);
  }
  if (isInvited) {
    say(
      'The databases open as soon as a second machine counts towards the quorum. "quorate status" shows that.',
    );
  } else if (printed.length === 0) {
    say('"quorate node add" lets another machine join.');
  } else {
    invite(welcome, printed, options);
  }
  await start(welcome, options, printed, asked);
}

export async function join(through: string, given: MachineOptions): Promise<void> {
  const options = withVariables(given);
  const { token } = options;
  if (token === undefined) {
    throw bad('the token is missing: add --token, or set QUORATE_TOKEN. "quorate node add" makes one');
  }
  const asked = askedBy("join", options);
  if (await repeat(asked, options)) {
    return;
  }
  const request = { through, token, wish: nodeSpecOf(options), machine: await machineFor(options) };
  if (options.printConfig === true) {
    process.stdout.write((await planJoin(request)).text);
  } else {
    await start(await joinNode({ ...request, systemd: options.systemd }), options, [], asked);
  }
}

/** The files of a node that has lost its disk, at its old address. The cluster needs to commit nothing for that. */
export async function rebuild(id: string, options: MachineOptions & Target): Promise<void> {
  const { dir: _, ...target } = options;
  const cluster = await findCluster(target);
  const { host: address, ports } = findNode(cluster, id);
  const machine = { ...(await machineFor(options)), address, port: ports.grpc - portsFrom(0).grpc };
  await checkMachine(machine);
  checkNoAdoption(machine.dir);
  const welcome = await manage(grpcAddress(await anyNode(cluster)), "welcome", { id });
  await checkMinor(
    (await describeAll(cluster)).map(({ versions }) => versions.postgres),
    welcome.shared.major,
  );
  await inNewDirectory(machine.dir, async () => {
    // As at a sidecar's first start. Data that is put here before that start is then a new life, like later.
    const { promise } = nodePaths(machine.dir);
    if (!existsSync(promise)) {
      await writeCheckedJson(
        promise,
        stamped(formats.promise, { term: 0, coordinator: null, name: newToken() }),
      );
    }
    await writeNode(machine, welcome, async () => welcome.record);
  });
  say(
    `This machine is node ${id} again, without data. It copies the data as soon as the cluster can commit.`,
  );
  await start(welcome, options, []);
}

/** An empty directory becomes a node only if a variable says so: its volume may be missing. */
export async function runNode(given: MachineOptions): Promise<void> {
  const options = withVariables(given);
  const dir = nodeDir(options.dir);
  const file = path.join(dir, machineFiles.config);
  const { QUORATE_JOIN: through, QUORATE_INIT: kind } = process.env;
  // The sidecar sees the variable only if nothing would stop a second cluster on an empty volume.
  if (through || options.tokens || options.peers || options.backup) {
    delete process.env["QUORATE_INIT"];
  }
  if (existsSync(file)) {
    await followInstallation(file);
  }
  if (existsSync(file) && options.systemd === true) {
    await checkSystemd(dir);
    await startBySystemd(dir, loadSidecarConfig(file).node.id);
  } else if (existsSync(file)) {
    await runInForeground(dir);
  } else if (through) {
    await join(through, options);
  } else if (kind === "cluster" || kind === "single") {
    await init({ ...options, single: true }); // no token gets into the log
  } else {
    throw cliErrors.error(
      "no_cluster",
      `there is no node in ${dir}. Is its volume mounted? To make one, run "quorate node init" or "quorate node join", ` +
        "or set QUORATE_ADDRESS and either QUORATE_INIT=single, QUORATE_INIT=cluster, or QUORATE_JOIN and QUORATE_TOKEN",
    );
  }
}
