/** A backup becomes the data of the first node of another cluster. */

import { randomInt } from "node:crypto";
import { mkdirSync, renameSync } from "node:fs";
import { readFile } from "node:fs/promises";
import path from "node:path";
import type { ReplayClient } from "@quorate/backup/archive-replay.ts";
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { checkContents } from "@quorate/backup/backup-work.ts";
import { describeDamage } from "@quorate/backup/bad-pages.ts";
import { markedSql } from "@quorate/backup/common-point.ts";
import { newSystemIdentifier } from "@quorate/backup/control-file.ts";
import { backupErrors } from "@quorate/backup/error-codes.ts";
import { type RestoreDataOptions, type RestoreSource, restoreData } from "@quorate/backup/restore-data.ts";
import { messageOf, run, syncDirectory } from "@quorate/common";
import {
  emptyRecord,
  type InheritedPolicy,
  inheritedPolicySchema,
  recordTable,
} from "@quorate/config/cluster-record.ts";
import { readSecret } from "@quorate/config/config-file.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { ShardCut } from "@quorate/config/restore-points.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { parseRuleset } from "@quorate/consensus";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import { warnOfLostLogins } from "../access/copied-logins.ts";
import { dropFormerSql } from "../access/former-roles.ts";
import { warn } from "../report.ts";
import { endPlainAlters } from "../workflows/copied-alters.ts";
import type { BackupSource } from "./backup-source.ts";
import { linkCheckedView, makeCheckedView, takeBundles } from "./copied-bundles.ts";
import { type CopiedSection, copyGatewaySection, recordOfCopy } from "./copied-gateway.ts";
import { giveNewIdentity, writeFirstPromise } from "./new-identity.ts";
import { abandonedNote } from "./restore.ts";
import { pauseScheduledWork } from "./scheduled-work.ts";

export type FirstNodeRestore = {
  readonly source: BackupSource;
  readonly found: RestoreSource;
  /** The new node. */
  readonly into: SidecarConfig;
  readonly check: boolean;
  /** In the replayed copy, before it gets its own passwords. */
  readonly prepare?: ((client: ReplayClient) => Promise<void>) | undefined;
  readonly say: (line: string) => void;
  readonly room?: RestoreDataOptions["room"];
  readonly warn?: (line: string) => void;
  /** `found` leads to its target. */
  readonly cut?: ShardCut | undefined;
  /** If all shards are restored: what its system identifier is made of, and what makes it one of the new shards. */
  readonly shard?: {
    readonly born: { readonly nowMs: number; readonly random: number };
    readonly join: (client: ReplayClient) => Promise<void>;
  };
};

/** Other transactions may commit while a DROP waits for its checkpoint. */
const halfDroppedSql = `select 'database ' || quote_ident(datname) as what from pg_database where datconnlimit = -2
  union all select 'tablespace ' || quote_ident(spcname) from pg_tablespace
  where spcname not in ('pg_default', 'pg_global') and pg_stat_file('pg_tblspc/' || oid, true) is null`;

const checkFailure = (label: string, error: unknown): Error =>
  backupErrors.error(
    "restore_test_failed",
    `the copy of backup ${label} fails its check, and is not kept. Choose another backup with --backup-set, or leave out --check to get this one as it is. ${messageOf(error)}`,
  );

export type Born = { readonly nowMs: number; readonly random: number };

/** Returns what the copy's identifier must be made of, if it is the only shard of its databases. */
export async function asOnlyShard(
  client: ReplayClient,
  cluster: string,
  given?: Born,
): Promise<Born | undefined> {
  if ((await client.query(markedSql)).length === 0) {
    return undefined;
  }
  const { adoptOnlyShard } = await import("../shards/copies.ts");
  const born = given ?? { nowMs: Date.now(), random: randomInt(4096) };
  const identifier = String(newSystemIdentifier(born.nowMs, born.random));
  return (await adoptOnlyShard(client.query, cluster, identifier)) ? born : undefined;
}

/**
 * Returns the new identity, and the settings that the old cluster had at that moment. With `isOnlyShard`, the new
 * cluster's sidecars and gateways must serve sharded databases.
 */
export async function restoreFirstNode({
  source,
  found,
  into,
  check,
  say,
  shard,
  cut,
  prepare,
  warn: warnOfReplay = warn,
  room = { what: "the restore" },
}: FirstNodeRestore) {
  const { config, owner } = source;
  const node = into.dir;
  const data = path.join(node, "data");
  const unfinished = `${data}.new`;
  let section: CopiedSection = {};
  let settings: Settings = {};
  let shown = 0;
  let lastCommit = "unknown";
  let onlyShard: Born | undefined;
  if (found.plan.backup.damaged) {
    warn(
      `WARNING: backup ${found.plan.backup.label} ${describeDamage(found.plan.backup)}. It is restored as it is.`,
    );
  }
  if (found.isFormer === true) {
    warn(
      `This backup is from before a major upgrade. The new cluster has PostgreSQL ${found.plan.backup.major}, and no commit from after the upgrade.`,
    );
  }
  if (found.isAbandoned === true) {
    warn(abandonedNote(found.plan.timeline));
  }
  await using view = check ? await makeCheckedView(into) : undefined;
  const endedAt = await restoreData({
    pgbackrest: source.pgbackrest,
    config: config.backup,
    stanza: source.stanza,
    conf: source.paths.conf,
    binDir: view?.binDir ?? into.postgres.binDir,
    osUser: config.postgres.osUser,
    owner,
    source: found,
    data: unfinished,
    tablespaces: path.join(node, "tablespaces"),
    logFile: path.join(node, "log/restore.log"),
    signal: new AbortController().signal,
    room,
    onProgress: (progress) => {
      if (progress.kind !== "files" || Date.now() - shown < 1000) {
        return;
      }
      shown = Date.now();
      say(`restored ${formatBytes(progress.doneBytes)} of ${formatBytes(progress.totalBytes)}`);
    },
    work: async (client) => {
      const [row] = await client.query("select pg_last_xact_replay_timestamp() as at");
      lastCommit = row?.["at"] instanceof Date ? row["at"].toISOString() : lastCommit;
      const { target } = found.plan;
      for (const { what } of target.kind === "time" || cut?.target.kind === "lsn"
        ? await client.query(halfDroppedSql)
        : []) {
        warnOfReplay(
          `The ${what} can't be used: its DROP had begun at that moment. To get it back, restore to a moment before that statement began.`,
        );
      }
      await (cut && (await import("../shards/cut-copy.ts")).fitCopy(client.query, cut));
      await shard?.join(client);
      await endPlainAlters(client.query);
      onlyShard = await asOnlyShard(client, into.cluster, shard?.born);
      if (onlyShard === undefined && into.machine !== undefined && into.cluster === config.cluster) {
        const { closeRestored } = await import("../shards/copies.ts");
        await closeRestored(client.query, cut?.mark ?? (target.kind === "name" ? target.name : undefined));
      }
      await prepare?.(client);
      section = await copyGatewaySection(client, into);
      settings = await leaveOriginal(client, into);
      if (view !== undefined) {
        await linkCheckedView(view, into, settings);
        await checkContents(into.postgres.binDir, client, owner, new AbortController().signal).catch(
          (error: unknown) => Promise.reject(checkFailure(found.plan.backup.label, error)),
        );
        say("amcheck found no corruption");
      }
    },
  });
  if (endedAt === "archive") {
    warn(
      `The archive has no commit after the requested time, so all its commits were restored. Its last commit: ${lastCommit}. Later ones, if any, were never archived.`,
    );
  } else if (lastCommit !== "unknown") {
    say(`the last restored commit: ${lastCommit}`);
  }
  const inheritedPolicy = await policyIn(unfinished);
  const identity = await finishFirstNode(into, owner, onlyShard ?? shard?.born);
  return { identity, settings, section, isOnlyShard: onlyShard !== undefined, inheritedPolicy };
}

/** The extension's file has a binary header, and ends with the ruleset's text, which is ASCII. */
async function policyIn(data: string): Promise<InheritedPolicy | undefined> {
  const file = await readFile(path.join(data, "quorate/ruleset"), "latin1").catch(() => "");
  const parsed = parseRuleset(file.match(/\{"[ -~]*\}/g)?.at(-1) ?? "");
  if (!parsed.ok) {
    return undefined;
  }
  const { name, options = {}, cohort, intent } = parsed.ruleset;
  const policy =
    intent === undefined
      ? { name, options, nodes: cohort.length }
      : { name: intent.policy, options: intent.options, nodes: intent.nodes.length };
  return policy.name === "majority" ? undefined : inheritedPolicySchema.parse(policy);
}

/** In a copy that has been replayed. Returns the settings that the original had. */
export async function leaveOriginal(client: ReplayClient, into: SidecarConfig): Promise<Settings> {
  await leavePublishers(client);
  const settings = await becomeOther(client, into);
  await takeBundles(client, into, settings);
  return pauseScheduledWork(settings, into);
}

/** data.new gets its own identity, and becomes the node's data. */
export async function finishFirstNode(
  into: SidecarConfig,
  owner: BackupSource["owner"],
  born?: { readonly nowMs: number; readonly random: number },
) {
  const node = into.dir;
  const data = path.join(node, "data");
  const unfinished = `${data}.new`;
  const identity = await giveNewIdentity({
    data: unfinished,
    binDir: into.postgres.binDir,
    owner,
    nowMs: Date.now(),
    random: randomInt(4096),
    ...born,
  });
  const state = path.join(node, "state");
  mkdirSync(state, { recursive: true, mode: 0o700 });
  await writeFirstPromise(state, identity.timeline);
  const sync = ["--sync-only", "--sync-method=syncfs", `--pgdata=${unfinished}`];
  await run(path.join(into.postgres.binDir, "initdb"), sync, {
    cwd: "/",
    ...(owner === undefined ? {} : { user: owner }),
  });
  renameSync(unfinished, data);
  await syncDirectory(node);
  return identity;
}

/** A subscription's slot is the original's. With its name, even DROP SUBSCRIPTION in the copy would remove it. */
async function leavePublishers(client: ReplayClient): Promise<void> {
  const subscriptions = await client.query(
    "select datname, quote_ident(subname) as name, subslotname as slot from pg_subscription join pg_database d on d.oid = subdbid",
  );
  // Not ALTER SUBSCRIPTION: its database may refuse connections.
  await client.query("update pg_subscription set subenabled = false, subslotname = null");
  for (const { datname, name, slot } of subscriptions) {
    warn(`The subscription ${name} in ${datname} is disabled, and no longer uses the slot ${slot}.`);
  }
}

/** The new cluster's passwords, and none of the old one's nodes. */
async function becomeOther(
  client: ReplayClient,
  { cluster, app, replication, monitor, gateway }: SidecarConfig,
): Promise<Settings> {
  const roles = (await client.query("select rolname from pg_roles")).map(({ rolname }) => rolname);
  const logins = [app, replication, monitor, gateway].filter((each) => each !== undefined);
  // The role of applications may have been renamed or dropped.
  for (const { user, passwordFile } of logins.filter((each) => roles.includes(each.user))) {
    await client.query(dropFormerSql(user, app.user));
    await client.query(
      `alter role ${pg.escapeIdentifier(user)} password '${scramVerifier(readSecret(passwordFile, user))}'`,
    );
  }
  const original = await recordOfCopy(client);
  if (original === undefined) {
    return {};
  }
  // The settings stay, for backups of the new cluster. Its first record has a higher version than this one.
  const { settings, logins: company, gateway: ofGateways, names } = original;
  await warnOfLostLogins(client, cluster, company);
  const record = pg.escapeLiteral(JSON.stringify({ ...emptyRecord, settings, gateway: ofGateways, names }));
  await client.query(`update ${recordTable} set record = ${record}, invitations = '[]'`);
  return settings;
}
