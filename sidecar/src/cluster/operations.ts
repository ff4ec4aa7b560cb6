/** What a node does for each row of lib/proto/src/operations.ts. */

import { createHmac, randomUUID } from "node:crypto";
import { existsSync, readFileSync, statSync } from "node:fs";
import path from "node:path";
import {
  diskRoom,
  formats,
  installedRelease,
  parseTrust,
  readLog,
  readToEdit,
  runningRelease,
  writeDurable,
} from "@quorate/common";
import { searchLog } from "@quorate/common/log-search.ts";
import { whyNotOpened } from "@quorate/common/postgres/newer-minor.ts";
import { generationOf } from "@quorate/config/cluster-record.ts";
import { readSecret } from "@quorate/config/config-file.ts";
import { formerRoleOf } from "@quorate/config/former-role.ts";
import { sealedImportKey, sealImportSecret } from "@quorate/config/import-secrets.ts";
import { runningJob } from "@quorate/config/jobs.ts";
import { keyOf, newToken, tokenLifeMs } from "@quorate/config/joining.ts";
import { hasAsciiCtypeSql } from "@quorate/config/locale.ts";
import { authorityOf, portableBackup, renewCertificates, sharedOf } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { TwinState } from "@quorate/config/twin.ts";
import type {
  BundleOperation,
  Description,
  OperationHandlers,
  RequestOf,
} from "@quorate/proto/management.ts";
import { backupHandlers, backupSecret } from "../backup/handlers.ts";
import type { SettingsFollower } from "../backup/settings-follower.ts";
import type { ExtensionUpdater } from "../extensions/extension-updater.ts";
import { handOverPreparer } from "../hand-over-facts.ts";
import type { NodeHistory } from "../history/node-history.ts";
import type { Participant } from "../in-place/participant.ts";
import type { Inspector } from "../inspection/inspector.ts";
import type { JobService } from "../jobs/job-service.ts";
import type { NodeSecrets } from "../logins/node-secrets.ts";
import { loginHandlers } from "../logins/recorded-logins.ts";
import { tryLoginService } from "../logins/service-trial.ts";
import type { Materializer } from "../materializer/materializer.ts";
import { socketWarnings } from "../pooler/local-socket.ts";
import type { Pooler } from "../pooler/pooler.ts";
import { certificateWarnings, gatewayHandlers } from "../pooler/recorded-gateway.ts";
import { seal, unseal } from "../pooler/sealed.ts";
import type { GrowthService } from "../shards/growth-service.ts";
import type { ShardRole } from "../shards/shard-role.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import type { Suspender } from "../sleep/suspender.ts";
import { ofMachine } from "../trust/certificate-manager.ts";
import { settingHandlers } from "../tuning/setting-handlers.ts";
import type { Twin } from "../twin/twin.ts";
import type { UsageCollector } from "../usage/usage-collector.ts";
import { checkNodeName, markNode } from "./admission.ts";
import { askPostgres, askProgram, type SettingsOnTrial } from "./cluster-settings.ts";
import { findPostgres, programsOfRelease } from "./find-postgres.ts";
import type { Membership } from "./membership.ts";
import { type RecordStore, refuse } from "./record-store.ts";
import { checkInstalledRelease } from "./release-check.ts";
import { checkRewritable } from "./rewritable.ts";
import { topologyHandlers } from "./topology-handlers.ts";

export type OperationParts = {
  /** This is the path of sidecar.json. `config` is what it said at the start. */
  readonly file: string;
  readonly config: SidecarConfig;
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
  readonly settings: SettingsOnTrial;
  readonly membership: Membership;
  readonly pooler: Pooler | undefined;
  readonly materializer: Materializer;
  readonly extensions: ExtensionUpdater;
  readonly inPlace: Participant;
  readonly inspector: Inspector;
  readonly jobs: JobService;
  readonly growth: GrowthService;
  readonly history: Pick<NodeHistory, "handlers">;
  readonly secrets: NodeSecrets;
  readonly backupSettings: SettingsFollower;
  readonly lacksSlot: (name: string) => Promise<boolean>;
  readonly twin: Twin;
  readonly shards: ShardRole;
  readonly suspender: Suspender;
  readonly usage: UsageCollector;
  readonly gateways: () => string[];
  readonly gatewayWarnings: () => string[];
  readonly restart: () => void;
};

const thisRun = randomUUID();
/** A description must not wait for a Postgres or a disk that hangs. */
const describeMs = 1_000;
const factsSql = `select current_setting('server_version') as version,
  current_setting('quorate.sql_version', true) as sql,
  array(select name from pg_settings where pending_restart) as pending,
  array(select datname::text from pg_database where ${hasAsciiCtypeSql}
    and not (datistemplate or datname = 'postgres' or pg_is_in_recovery()) order by 1) as ascii,
  array(select substr(rolname, length('${formerRoleOf("")}') + 1) from pg_roles
    where starts_with(rolname, '${formerRoleOf("")}') and rolsuper and not pg_is_in_recovery() order by 1) as rotating`;

/** `quorate node run` leaves the variable only where no other one guards against that. */
const wouldFoundAgain = (): boolean => Boolean(process.env["QUORATE_INIT"]);
const foundsAgain =
  "it would make a second cluster if its volume were ever empty. Start it without QUORATE_INIT";

function describer({
  config,
  node,
  recordStore,
  settings,
  membership,
  pooler,
  suspender,
  twin,
  extensions,
  jobs,
  growth,
  materializer,
  shards,
  gatewayWarnings,
}: OperationParts): () => Promise<Description> {
  let asking: Promise<Record<string, unknown>[]> | undefined;
  let measuring: Promise<Description["disk"][]> | undefined;
  return async () => {
    measuring ??= diskRoom(config.dir)
      .then(
        (room) => [{ ...room, minFreeBytes: node.room.report?.minFreeBytes }],
        () => [],
      )
      .finally(() => {
        measuring = undefined;
      });
    asking ??= askPostgres(config, factsSql)
      .catch(() => [])
      .finally(() => {
        asking = undefined;
      });
    const late = new Promise<[]>((resolve) => setTimeout(resolve, describeMs, []).unref());
    const [[{ version = null, sql = null, pending = [], ascii, rotating = [] } = {}], [disk], workflows] =
      await Promise.all([
        Promise.race([asking, late]),
        Promise.race([measuring, late]),
        Promise.race([materializer.underWay(), late]),
      ]);
    // ALTER SYSTEM may name a lower limit than the log allows. No restart changes that.
    const adopted =
      (pending as string[]).length > 0 ? await node.tuning.adopted().catch((): string[] => []) : [];
    const waiting = (pending as string[]).filter((name) => !adopted.includes(name)).join(", ");
    const { running } = membership;
    const { failure } = settings;
    const { updates, warnings } = extensions.describe();
    const asShard = shards.describe();
    return {
      ...asShard,
      cluster: config.cluster,
      node: config.node.id,
      app: { user: config.app.user, database: config.app.database },
      ports: config.ports,
      run: thisRun,
      clockMs: Date.now(),
      versions: {
        installed: installedRelease(),
        sidecar: runningRelease,
        gateway: pooler?.release ?? null,
        orchestrator: running === undefined ? null : runningRelease,
        postgres: version as string | null,
        sql: sql as string | null,
      },
      updates,
      decisions:
        running?.orchestrator.decisions.map(({ kind, row, reason }) => ({ kind, row, reason })) ?? null,
      disk,
      policies: membership.policies.map(({ name }) => name),
      warnings: [
        ...membership.warnings,
        ...suspender.warnings,
        // The record tells of the roles whose passwords the nodes keep.
        ...(rotating as string[])
          .filter((role) => role !== config.app.user && role !== config.monitor?.user)
          .map(
            (role) =>
              `the old password of the role ${JSON.stringify(role)} still works: end it with "quorate secret retire"`,
          ),
        ...node.accessLines.warnings,
        ...certificateWarnings(config, recordStore.record, node.status().state === "leader"),
        ...warnings,
        ...asShard.warnings,
        ...gatewayWarnings(),
        // Postgres has answered, so it has made its sockets.
        ...(version === null || pooler === undefined ? [] : socketWarnings(config)),
        ...(twin.state?.plan.founder === config.node.id ? [underWay(twin.state)] : []),
        ...(node.hold === undefined ? [] : [node.hold]),
        ...(node.lackOfRoom === undefined ? [] : [node.lackOfRoom]),
        ...(recordStore.record.nodes.length > 1 && wouldFoundAgain() ? [foundsAgain] : []),
        ...(failure === undefined ? [] : [`Postgres can't start with the new settings: ${failure}`]),
        // A job that changes settings restarts the node by itself.
        ...(waiting === "" || runningJob(jobs.describe()?.jobs ?? []) !== undefined
          ? []
          : [`${waiting} takes effect after "quorate cluster restart ${node.status().node}"`]),
      ],
      lackOfRoom: node.lackOfRoom ?? null,
      recoveryProblem: membership.recovery.problem ?? null,
      asciiDatabases: ascii as string[] | undefined,
      record: recordStore.record,
      jobs: jobs.describe(),
      workflows,
      growth: growth.report,
      proxyFrom: pooler?.settings.proxyFrom ?? [],
      gatewayServesShards: pooler?.servesShards,
      isSuspendedWithPoint: node.sleep.isSuspendedWithPoint,
    };
  };
}

function secretOf(config: SidecarConfig, { name }: RequestOf<"secret">): string {
  const { app, backup, tls, monitor, tokenFile } = config;
  if (name === "backup" && backup !== undefined) {
    return backupSecret(config, portableBackup(backup));
  }
  const files = {
    app: app.passwordFile,
    monitor: monitor?.passwordFile,
    monitoring: tokenFile,
    authority: tls?.ca,
    backup: undefined,
  };
  const file = files[name];
  if (file === undefined) {
    throw refuse(`this cluster has no ${name}`);
  }
  return name === "authority"
    ? parseTrust(readFileSync(file, "utf8")).roots.join("").trimEnd()
    : readSecret(file, name);
}

/** Derives the key from a secret that all nodes have, and that neither monitoring nor applications get. */
function loginKey(config: SidecarConfig): string {
  const secret =
    config.machine === undefined
      ? readSecret(config.replication.passwordFile, "replication")
      : authorityOf(config).key.trim();
  return createHmac("sha256", secret).update("logins of the web page").digest("hex");
}

function revokeLogins(recordStore: RecordStore, revocation: RequestOf<"revokeLogins">): Promise<unknown> {
  return recordStore.change(({ record, invitations }) => {
    const { name } = revocation;
    const before = record.revokedLogins ?? [];
    const generation = generationOf(name, [...before, revocation]);
    const revokedLogins = [
      ...before.filter((each) => each.name !== name),
      { ...before.find((each) => each.name === name), name, generation },
    ];
    return { invitations, record: { ...record, revokedLogins } };
  });
}

export async function usePostgres(file: string, request: RequestOf<"usePostgres">): Promise<string> {
  const config = loadSidecarConfig(file);
  const { binDir = await programsOfRelease(config), dryRun } = request;
  const bad = (why: string): Error =>
    refuse(
      `${binDir} can't be used on ${config.node.id}: ${why}; use the bin directory of patched PostgreSQL with the extension`,
    );
  if (!path.isAbsolute(binDir) || !existsSync(path.join(binDir, "postgres"))) {
    throw bad("there is no postgres in it");
  }
  const next = { ...config, postgres: { ...config.postgres, binDir } };
  const [, version = "", major] =
    /\(PostgreSQL\) ((\d+)(?:[.a-z]\S*)?)/.exec(await askProgram(next, "postgres", ["--version"])) ?? [];
  const has = readFileSync(path.join(nodePaths(config.dir).data, "PG_VERSION"), "utf8").trim();
  if (major !== has) {
    throw bad(
      `it is PostgreSQL ${version}, but the data is of ${has}, and an upgrade works only within a major version`,
    );
  }
  // If the present programs are gone, the node needs others in any case.
  const harm = whyNotOpened(
    await askProgram(config, "postgres", ["--version"]).catch(() => version),
    version,
  );
  if (harm !== undefined) {
    throw bad(harm);
  }
  if (!existsSync(path.join(await askProgram(next, "pg_config", ["--pkglibdir"]), "quorate.so"))) {
    throw bad("it lacks the extension");
  }
  if (binDir !== config.postgres.binDir) {
    checkRewritable(file, config.node.id);
  }
  if (!dryRun && binDir !== config.postgres.binDir) {
    const written = readToEdit<{ postgres: object }>(formats.sidecarConfig, file);
    const text = JSON.stringify({ ...written, postgres: { ...written.postgres, binDir } }, undefined, 2);
    await writeDurable(file, `${text}\n`, { mode: statSync(file).mode & 0o777 });
  }
  return version;
}

async function invite(
  { config, recordStore }: OperationParts,
  { wish, replaces }: RequestOf<"invite">,
): Promise<string> {
  ofMachine(config);
  if (wouldFoundAgain() && replaces === undefined) {
    throw refuse(`${config.node.id}: ${foundsAgain}`);
  }
  const token = newToken();
  await recordStore.change(({ record, invitations }) => {
    checkNodeName(record, wish);
    const old = record.nodes.find(({ id }) => id === replaces);
    if (replaces !== undefined && old === undefined) {
      throw refuse(`there is no node ${replaces}`);
    }
    const nowMs = Date.now();
    const fresh = { key: keyOf(token), expiresAtMs: nowMs + tokenLifeMs, wish, replaces: old?.machine };
    return { record, invitations: [...invitations.filter(({ expiresAtMs }) => expiresAtMs > nowMs), fresh] };
  });
  return token;
}

async function putAside({ config, node }: OperationParts): Promise<void> {
  const allowed = (): boolean => node.memory.current.operatorStopped;
  if (
    node.data.exists() &&
    !(await node.supervisor.changeData(allowed, "fast", () => node.data.setAside()))
  ) {
    throw refuse(`${config.node.id} wasn't stopped by an operator, so its data stays`);
  }
  node.dataWatch.lookAside();
}

const underWay = ({ plan: { major } }: TwinState): string =>
  `an upgrade is under way. "quorate cluster upgrade --major ${major}" says which side serves, and --twin lets a command go to the new cluster`;

/**
 * A cluster that is its own only shard needs a plan for shards, too, because the twin's databases must get their
 * maps.
 */
function checkPlansShards({ shards }: OperationParts, { plan }: Pick<TwinState, "plan">): void {
  if (shards.isShard && plan.shards === undefined) {
    throw refuse("this command can't upgrade a cluster with shards: use that of this node's release");
  }
}

/** These operations are refused during a major upgrade, because they would make its two clusters differ. */
const notWithTwin = [
  "checkSettings",
  "putSettings",
  "putRest",
  "putLogins",
  "putGateway",
  "takeGatewayFiles",
  "checkBackups",
  "putBackups",
  "noteSecret",
  "tracing",
  "putPreference",
  "putReplayDelay",
  "invite",
  "markNode",
  "usePostgres",
  "restartSidecar",
  "inPlaceCheck",
  "inPlaceHold",
  "changeAuthority",
  "beginRecovery",
  "beginTopology",
] as const;

/** The checks and the bundles add their own operations around these. */
export type CoreHandlers = Omit<
  OperationHandlers,
  "provisions" | "overflowedTransactions" | "leave" | BundleOperation
>;

export function operationHandlers(parts: OperationParts): CoreHandlers {
  const handlers = allHandlers(parts);
  const guarded = notWithTwin.map((name) => [
    name,
    (request: never, signal: AbortSignal) =>
      parts.twin.state !== undefined || parts.config.isTwin === true
        ? Promise.reject(
            refuse(
              "a major upgrade is under way: complete or cancel it first (docs/upgrade.md)",
              "major_upgrade",
            ),
          )
        : handlers[name](request, signal),
  ]);
  return { ...handlers, ...Object.fromEntries(guarded) };
}

function allHandlers(parts: OperationParts): CoreHandlers {
  const { file, config, node, recordStore, twin } = parts;
  const paths = nodePaths(config.dir);
  const done = () => ({});
  return {
    ...parts.suspender.handlers,
    ...settingHandlers(parts),
    ...parts.secrets.handlers,
    ...loginHandlers(config, recordStore),
    ...gatewayHandlers(config, recordStore),
    checkLogins: (lines) => node.accessLines.check(lines).then(done),
    tryLogins: tryLoginService,
    ...parts.inspector.handlers,
    ...parts.jobs.handlers,
    ...parts.growth.handlers,
    ...parts.history.handlers,
    ...parts.membership.leadership.handlers,
    describe: describer(parts),
    usage: async ({ also }) => ({
      ...(await parts.usage.read(also)),
      suspended: node.status().sleep === "suspended",
    }),
    gateways: async () => node.watchers.gateways,
    askGateway: ({ name, show }) => node.watchers.askGateway(name, ["SHOW", ...show]),
    callGateway: ({ name }) => node.watchers.askGateway(name, ["TAKEOVER"]),
    // A new leader may have a newer record in its database than in its file.
    record: async () => (node.status().state === "leader" ? recordStore.refresh() : recordStore.record),
    refreshRecord: ({ from }) => (from === undefined ? recordStore.refresh() : recordStore.takeFrom(from)),

    async rest() {
      const { settings = null, sealed } = (await recordStore.refresh()).rest ?? {};
      return { settings, secrets: unseal(config, sealed), hasTls: config.tls !== undefined };
    },
    putRest: ({ settings, secrets }) =>
      recordStore
        .change(({ record, invitations }) => {
          const sealed = secrets === undefined ? record.rest?.sealed : seal(config, secrets);
          return { invitations, record: { ...record, rest: { ...record.rest, settings, sealed } } };
        })
        .then(done),

    async tracing({ settings }) {
      const record = await (settings === undefined
        ? recordStore.refresh()
        : recordStore.change((stored) => ({ ...stored, record: { ...stored.record, tracing: settings } })));
      return { settings: record.tracing ?? null };
    },

    invite: (request) => invite(parts, request),
    markNode: ({ id, as }) =>
      recordStore.change((stored) => ({ ...stored, record: markNode(stored.record, id, as) })),
    dropInheritedPolicy: () => parts.membership.dropInheritedPolicy().then(done),
    async welcome({ id }) {
      const { record } = recordStore;
      const known = record.nodes.find((each) => each.id === id);
      if (known === undefined) {
        throw refuse(`there is no node ${id}`);
      }
      return { shared: sharedOf(ofMachine(config), record), node: known, record };
    },
    ...topologyHandlers({ config, recordStore, status: () => node.status() }),
    loginKey: async () => loginKey(config),
    revokeLogins: (revocation) => revokeLogins(recordStore, revocation).then(done),
    checkImport: (wish, signal) => parts.materializer.checkImport(wish, signal),
    async sealImport(secret) {
      const { importKey } = await recordStore.change(({ record, invitations }) => ({
        invitations,
        record: { ...record, importKey: sealedImportKey(config, record.importKey) },
      }));
      return sealImportSecret(config, importKey, secret);
    },
    lookForWorkflows: async () => {
      parts.materializer.lookIn(0);
      return done();
    },
    lacksSlot: ({ name }) => parts.lacksSlot(name),
    prepareHandOver: handOverPreparer(
      { socketDirectory: paths.run, port: config.ports.postgres },
      node.logger,
    ),
    putAside: () => putAside(parts).then(done),

    secret: async (request) => secretOf(config, request),
    ...parts.membership.trust.handlers,
    ...parts.membership.recovery.handlers,
    renewCertificates: async () =>
      renewCertificates(ofMachine(loadSidecarConfig(file)), Number.POSITIVE_INFINITY).then(done),
    log: ({ of, offset }) => readLog(of === "postgres" ? paths.postgresLog : paths.sidecarLog, offset),
    searchLog: ({ of, ...search }, signal) =>
      searchLog(of === "postgres" ? paths.postgresLog : paths.sidecarLog, search, signal),

    ...parts.inPlace.handlers,
    async inPlaceCheck(request, signal) {
      checkRewritable(file, config.node.id);
      return parts.inPlace.handlers.inPlaceCheck(request, signal);
    },

    ...backupHandlers(config, () => recordStore.addresses),
    ...parts.backupSettings.handlers,
    async keepPoint(point) {
      const points = parts.shards.service?.points;
      if (points === undefined) {
        throw refuse(`${config.node.id} doesn't lead home at the moment: try again`);
      }
      return points.keep(point).then(done);
    },

    twin: async () => ({ state: twin.state ?? null, gateways: parts.gateways() }),
    async beginTwin(request) {
      checkPlansShards(parts, request);
      checkRewritable(file, config.node.id);
      return twin.begin(request).then(done);
    },
    stageTwin: (stage) => twin.goTo(stage).then(done),
    endTwin: ({ keep }) => twin.end(keep).then(done),
    putNodes: ({ nodes }) =>
      recordStore.change((stored) => ({ ...stored, record: { ...stored.record, nodes } })).then(done),

    findPostgres: (request) => findPostgres(config, request),
    usePostgres: (request) => usePostgres(file, request),
    async restartSidecar({ dryRun, run: expected = thisRun }) {
      if (process.env["QUORATE_SUPERVISED"] === undefined) {
        throw refuse(
          `nothing would start the sidecar of ${config.node.id} again: run it with "quorate node run"`,
        );
      }
      await checkInstalledRelease(config.node.id);
      if (!dryRun && expected === thisRun) {
        setImmediate(parts.restart);
      }
      return {};
    },
  };
}
