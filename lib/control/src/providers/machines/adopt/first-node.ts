/** quorate node init --adopt: the first node of a cluster gets the data of stock PostgreSQL (docs/adopt.md). */
import { existsSync } from "node:fs";
import path from "node:path";
import { messageOf, poll, writeCheckedJson } from "@quorate/common";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { reopenSql } from "@quorate/config/cluster-record.ts";
import { keyOf, type Welcome } from "@quorate/config/joining.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { checkAgain, checkPrimary, type Plan } from "../../../adopt/check.ts";
import { closePrimary, closeStandby, reopenPrimary, stepTimeoutMs } from "../../../adopt/closing.ts";
import { addOwnObjects, checkNamesFree, finishFirst } from "../../../adopt/conversion.ts";
import { checkDirectory, takeDirectory } from "../../../adopt/directory.ts";
import { findPrimary, findStandbys, namePrefix, type Primary, positionOf } from "../../../adopt/primary.ts";
import { makePostgresDirectory } from "../../../adopt/private-server.ts";
import { SlotCopies } from "../../../adopt/slots.ts";
import { Standby } from "../../../adopt/standby.ts";
import { storeBundles } from "../../../adopt/trial.ts";
import { type State, Workspace } from "../../../adopt/workspace.ts";
import { writeFirstPromise } from "../../../backups/new-identity.ts";
import { bad, cliErrors } from "../../../error-codes.ts";
import { betweenSteps } from "../../../interrupt.ts";
import { say } from "../../../report.ts";
import { checkPostgresUser } from "../../../upgrades/installation.ts";
import { checkRepository, checkRequest, type InitRequest, planFirstNode } from "../init.ts";
import { checkMachine, inNewDirectory, writeNode } from "../node-files.ts";
import { rehearseStart } from "../rehearsal.ts";
import { Meeting, type Order } from "./meeting.ts";
import { beginStandby, loginsOf, type SourceOptions } from "./other-nodes.ts";

export type AdoptRequest = InitRequest &
  SourceOptions & {
    /** A URL, or a data directory. */
    readonly source: string;
    readonly systemd?: boolean | undefined;
    /** Tells the operator how the other machines join. A takeover needs them before this command ends. */
    readonly invite: (welcome: Welcome) => void;
  };

/** Two nodes keep every commit on two disks, so applications needn't wait for a third. */
const opensWithNodes = 2;

/** All that could have a password counts as a connection string, so that no message repeats it. */
const isUrl = (source: string): boolean => /^\w+:\/\/|^\w+ *=/.test(source);

/** For --dry-run. */
export async function checkSource(source: string, dir: string, options: SourceOptions): Promise<Plan> {
  checkPostgresUser();
  const acceptsLoss = options.acceptLoss === true;
  if (!isUrl(source)) {
    return (await checkDirectory(source, dir, acceptsLoss)).plan;
  }
  using primary = await findPrimary(loginsOf(source, options), namePrefix);
  return await checkPrimary(primary, acceptsLoss, false);
}

/** `fill` makes the node's data, and returns its highest timeline. */
async function writeAdopted(
  request: AdoptRequest,
  plan: Plan,
  opensWith: number | undefined,
  fill: (config: SidecarConfig, welcome: Welcome) => Promise<number>,
): Promise<Welcome> {
  const { machine, tokens } = request;
  const planned = await planFirstNode({ ...request, shared: { ...request.shared, major: plan.major } });
  const welcome: Welcome = {
    ...planned,
    shared: {
      ...planned.shared,
      app: { user: plan.app, database: plan.app },
    },
    record: {
      ...planned.record,
      settings: { ...plan.settings, ...request.settings },
      opensWith,
      gateway: { access: plan.access },
    },
  };
  const paths = nodePaths(machine.dir);
  await checkRequest({ ...request, shared: welcome.shared });
  await writeNode(machine, welcome, async (config) => {
    await checkRepository(config);
    await storeBundles(config.dir, plan.bundles);
    await writeCheckedJson(paths.founding, tokens.map(keyOf));
    await writeFirstPromise(paths.state, await fill(config, welcome));
    betweenSteps();
    return welcome.record;
  });
  await new Workspace(machine.dir).remove();
  if (plan.app !== "app") {
    say(`The name app is taken, so the cluster's built-in role and database are called ${plan.app}.`);
  }
  return welcome;
}

async function adoptDirectory(request: AdoptRequest, workspace: Workspace): Promise<Welcome> {
  const state = await workspace.open();
  const isMoved = existsSync(workspace.moved);
  if (isMoved ? existsSync(path.join(request.source, "PG_VERSION")) : existsSync(workspace.copy)) {
    throw cliErrors.error(
      "directory_in_use",
      `${workspace.dir} has the data of another adoption, from ${state.directory?.from ?? "a running primary"}: finish that, or choose another --dir`,
    );
  }
  const directory =
    (isMoved ? state.directory : undefined) ??
    (await checkDirectory(request.source, workspace.dir, request.acceptLoss === true));
  return writeAdopted(request, directory.plan, undefined, (config) =>
    takeDirectory(workspace, state, directory, config),
  );
}

/** Does all that can precede the pause. It ends with a checkpoint everywhere, so that little is left to write and to replay. */
async function gather(
  request: AdoptRequest,
  welcome: Welcome,
  primary: Primary,
  standby: Standby,
  meeting: Meeting,
  copySlots: () => Promise<void>,
) {
  await rehearseStart(request.machine.dir, request.systemd === true);
  if (request.tokens.length > 0) {
    await meeting.listen(request.machine, welcome);
    request.invite(welcome);
    await meeting.untilAllFollow();
  }
  say(`making a checkpoint on ${primary.address}`);
  await standby.checkpoint();
  await checkAgain(primary, request.acceptLoss === true);
  await copySlots();
  await meeting.stopAll(await positionOf(primary));
  // The other machines may have taken minutes. What this one has replayed meanwhile would be written during the pause.
  await standby.checkpoint();
  await checkAgain(primary, request.acceptLoss === true);
  await standby.catchUp();
}

/** Returns what the other machines must test. They do that before this node runs, so a shared directory is made now. */
async function offerBackups({ backup }: SidecarConfig): Promise<Order["backup"]> {
  if (backup?.repository.type !== "posix") {
    return backup && {};
  }
  const { type, path: directory } = backup.repository;
  await makePostgresDirectory(directory);
  await makePostgresDirectory(path.join(directory, "repository"));
  return { repository: { type, path: directory } };
}

async function promote({ server }: Standby): Promise<void> {
  // With its own wait, pg_promote() would look only ten times a second.
  await server.sql.query("select pg_promote(false)");
  const hasEnded = async () =>
    (await server.ask<{ done: boolean }>("select not pg_is_in_recovery() as done"))?.done;
  await poll(hasEnded, { what: "the standby to end its recovery", timeoutMs: stepTimeoutMs });
}

/** The node has no files yet, so it has taken no write, and the old primary may continue. */
async function undo(state: State, { server }: Standby, failure: unknown): Promise<never> {
  const outcome = await reopenPrimary(state).then(
    () => "The old primary is open, and has all its data. Run the command again for another attempt",
    (error: unknown) =>
      `THE OLD PRIMARY MAY STILL BE CLOSED: ${messageOf(error)}. Run the command again, or reopen it as docs/adopt.md says`,
  );
  if (!existsSync(path.join(server.place.data, "standby.signal"))) {
    await server.stop("SIGQUIT");
  }
  throw cliErrors.error("adoption_failed", `the takeover has failed: ${messageOf(failure)}. ${outcome}`);
}

/** Until it is disposed of. A signal would leave both sides closed, and each step of the pause has a time limit. */
function ignoreSignals(): Disposable {
  const signals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;
  const ignore = (): void => undefined;
  for (const signal of signals) {
    process.on(signal, ignore);
  }
  return {
    [Symbol.dispose]: () => {
      for (const signal of signals) {
        process.off(signal, ignore);
      }
    },
  };
}

async function adoptPrimary(request: AdoptRequest, workspace: Workspace): Promise<Welcome> {
  const state = await beginStandby(workspace, loginsOf(request.source, request));
  using primary = await findPrimary(state.logins, state.name);
  const plan = await checkPrimary(primary, request.acceptLoss === true);
  const others = request.tokens.length;
  using held = new DisposableStack();
  let closing: Standby | undefined;
  const takeOver = async (config: SidecarConfig, welcome: Welcome): Promise<number> => {
    const standby = held.use(await Standby.follow(workspace, state, primary, plan.bytes));
    const { system } = await positionOf(primary);
    const backup = await offerBackups(config);
    const oldStandbys = await findStandbys(primary);
    const slots = new SlotCopies(primary.sql, standby.server.sql, request.acceptLoss === true);
    const store = new BundleStore(config.dir);
    await gather(
      request,
      welcome,
      primary,
      standby,
      held.use(new Meeting(request.tokens, { system, backup })),
      () => slots.make(plan.bundles.map(({ sha256 }) => path.join(store.treeOf(sha256), "lib"))),
    );
    // The closing disconnects the consumers, so this is the last chance to see them.
    await slots.look();
    held.use(ignoreSignals());
    closing = standby;
    say(`closing ${primary.address}: the pause begins`);
    const lsn = await closePrimary(primary, state.name);
    betweenSteps();
    await Promise.all([
      standby.replay(lsn, stepTimeoutMs),
      ...oldStandbys.map((each) => closeStandby(each, lsn)),
    ]);
    say(`This machine has every commit of ${primary.address}, up to ${lsn}.`);
    await checkNamesFree(standby.server.sql, config);
    await slots.look();
    await slots.settle();
    await workspace.forgetLogins();
    await promote(standby);
    await addOwnObjects(standby.server.sql, config);
    if (others === 0) {
      await standby.server.sql.query(reopenSql);
    }
    const timeline = await finishFirst(standby.server, config);
    await workspace.install(workspace.copy);
    return timeline;
  };
  try {
    return await writeAdopted(request, plan, others === 0 ? undefined : opensWithNodes, takeOver);
  } catch (error) {
    const isNode = existsSync(path.join(workspace.dir, machineFiles.config));
    return closing === undefined || isNode ? Promise.reject(error) : await undo(state, closing, error);
  }
}

export async function initAdopting(request: AdoptRequest): Promise<Welcome> {
  const { machine, shared, fromBackup, source } = request;
  if ((fromBackup ?? shared.major ?? shared.locale) !== undefined) {
    throw bad("adopted data keeps its version and locales: leave out --from-backup, --major and --locale");
  }
  await checkMachine(machine);
  const workspace = new Workspace(machine.dir);
  return inNewDirectory(machine.dir, () =>
    (isUrl(source) ? adoptPrimary : adoptDirectory)(request, workspace),
  );
}
