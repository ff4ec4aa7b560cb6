/** What a node does for the rows of lib/proto/src/operations.ts that are about settings and locales. */

import { isDeepStrictEqual } from "node:util";
import { limitNames } from "@quorate/backup/control-file.ts";
import { poll } from "@quorate/common";
import { checkLocale } from "@quorate/config/locale.ts";
import { defaultSettings, type Settings } from "@quorate/config/postgres-settings.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { isNodeId, parseLsn, replayDelayOf } from "@quorate/consensus";
import type { OperationHandlers, ReplyOf } from "@quorate/proto/management.ts";
import {
  askPostgres,
  checkSettings,
  type SettingsOnTrial,
  showSettings,
} from "../cluster/cluster-settings.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { Pooler } from "../pooler/pooler.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { checkpoint } from "./limit-sync.ts";
import { higherThan, stockLimits } from "./limits.ts";
import { RestartTurns } from "./restart-turns.ts";

type SettingParts = {
  /** The path of sidecar.json. `config` is what it said at the start. */
  readonly file: string;
  readonly config: SidecarConfig;
  readonly node: SidecarNode;
  readonly recordStore: RecordStore;
  readonly settings: SettingsOnTrial;
  readonly pooler: Pooler | undefined;
};

type Source = ReplyOf<"settingSources">[number];

/** The five limits, what follows the machine, and whatever somebody has set. */
async function sourcesOf({ file, config, node, settings, pooler }: SettingParts): Promise<Source[]> {
  const { tuning } = node;
  const { postgres } = loadSidecarConfig(file);
  const from = (source: string, given: Settings, isShown = (_name: string) => true): Source[] =>
    Object.entries(given).flatMap(([name, value]) =>
      isShown(name) ? { name, value: String(value), source } : [],
    );
  const isLimit = (name: string): boolean => limitNames.includes(name);
  const runs = node.supervisor.phase === "running";
  const limits = await (runs ? tuning.running() : tuning.next());
  const adopted = higherThan(limits, await tuning.wanted());
  // Later ones win. A connection string may have a password.
  const layers = [
    ...from("default", { ...stockLimits, ...defaultSettings }, isLimit),
    ...from("postgresql.conf", await tuning.edited(), (name) =>
      /^(max_|effective_|maintenance_|autovacuum_max)/.test(name),
    ),
    ...Object.entries(await tuning.sized()).map(([name, { value, basis }]) => ({
      name,
      value: String(value),
      source: "machine",
      basis,
    })),
    ...from("postgres.settings", postgres.settings),
    ...from("cluster set", settings.current),
    ...from("postgres.overrides", postgres.overrides ?? {}),
    ...from("a nearly full disk", tuning.lowered),
    ...from("ALTER SYSTEM", await tuning.altered(), (name) => !name.startsWith("primary_")),
    ...from("a leader's log", limits, (name) => adopted.includes(name)),
    ...(pooler === undefined
      ? []
      : from(pooler.settings.workers === undefined ? "machine" : "cluster set", {
          "pooler.workers": pooler.workers,
        })),
  ];
  const sql = "select name, current_setting(name) as value from pg_settings where pending_restart";
  const pending = runs ? await askPostgres(config, sql).catch(() => []) : [];
  return [...new Map(layers.map((each) => [each.name, each])).values()].map((each) => {
    const old = isLimit(each.name)
      ? limits[each.name]
      : pending.find(({ name }) => name === each.name)?.["value"];
    return old === undefined || String(old) === each.value ? each : { ...each, running: String(old) };
  });
}

export function settingHandlers(parts: SettingParts) {
  const { file, config, node, recordStore, settings } = parts;
  const turns = new RestartTurns();
  return {
    async checkSettings(request) {
      await checkSettings(loadSidecarConfig(file), request, recordStore.peers.length + 1);
      return {};
    },
    putSettings: ({ from, to, missed }) =>
      recordStore.change(({ record, invitations }) => {
        if (!isDeepStrictEqual(record.settings, from)) {
          throw refuse("somebody else has changed the settings meanwhile", "concurrent_change");
        }
        const previousSettings = missed === undefined ? (record.previousSettings ?? from) : null;
        return { invitations, record: { ...record, settings: to, previousSettings, missed: missed ?? [] } };
      }),
    async showSettings({ version, names }, signal) {
      const has = async () =>
        recordStore.record.version >= version || (await recordStore.refresh()).version >= version;
      await poll(has, { what: `${config.node.id} to get the settings`, timeoutMs: 20_000, signal });
      if (settings.failure !== undefined) {
        throw refuse(`Postgres of ${config.node.id} can't start: ${settings.failure}`);
      }
      await node.loadSettings();
      const shown = await showSettings(loadSidecarConfig(file), names, await node.tuning.adopted());
      // A delayed node needs the high limits for the old WAL that it replays. It never leads, so they raise no other
      // node's.
      return replayDelayOf(node.status()) === 0 ? shown : shown.map((each) => ({ ...each, isHigh: false }));
    },
    settingSources: () => sourcesOf(parts),
    checkpoint: () => checkpoint(node),
    async followerRoom({ node: follower, room }) {
      if (!isNodeId(follower)) {
        throw refuse(`${JSON.stringify(follower)} is no node`);
      }
      const lsn = (text: string): bigint => parseLsn(text) ?? 0n;
      node.room.noteFollower(
        follower,
        room && { ...room, flushedLsn: lsn(room.flushedLsn), appliedLsn: lsn(room.appliedLsn) },
      );
      return {};
    },
    async prepareLowering({ after, ahead }, signal) {
      await checkpoint(node, after, signal);
      if (ahead.length > 0) {
        node.tuning.lowerAtNextStart(ahead);
      }
      return higherThan(await node.tuning.running(), await node.tuning.next()).length > 0;
    },
    async restartTurn({ node: asker, insists }) {
      const status = node.status();
      if (status.state !== "leader") {
        throw refuse(`${status.node} doesn't lead`);
      }
      return turns.take(status, asker, insists, performance.now());
    },
    async checkLocale({ locale }) {
      await checkLocale(locale, `the machine of ${config.node.id}`);
      return {};
    },
  } satisfies Partial<OperationHandlers>;
}
