/**
 * The only file that knows how the loader represents messages. `decode` checks the input, because both ends are
 * separate processes, perhaps of different versions. `encode` is its inverse.
 */

import type { ServiceClientConstructor } from "@grpc/grpc-js";
import { abilities, checkStates } from "@quorate/consensus/checks.ts";
import type { Leadership } from "@quorate/consensus/leadership.ts";
import { sleepPhases } from "@quorate/consensus/node-status.ts";
import {
  coordinatorId,
  formatLsn,
  isNodeId,
  type Lsn,
  noLsn,
  parseLsn,
  term as toTerm,
} from "@quorate/consensus/types.ts";
import { z } from "zod";
import { diskReportSchema } from "./disk-report.ts";
import { loadService } from "./services.ts";
import * as t from "./types.ts";

type Wire = Record<string, unknown>;

/** decode throws ZodError on anything the contract doesn't allow. */
export type Codec<T> = { readonly decode: (wire: unknown) => T; readonly encode: (value: T) => Wire };

const uint32 = z.number().int().min(0).max(0xffffffff);
const uint53 = z.number().int().min(0);
const text = z.string();
const term = uint32.transform(toTerm);
const positiveTerm = uint32.min(1).transform(toTerm);
const nodeId = z.string().refine(isNodeId, "not a node id");
const maybeNodeId = z.union([z.literal("").transform(() => null), nodeId]);
const coordinator = text.min(1).transform(coordinatorId);
const maybeCoordinator = z.string().transform((s) => (s === "" ? null : coordinatorId(s)));
const optionalText = z.string().transform((s) => (s === "" ? null : s));
const maybeLsn = z.string().transform((s, ctx): Lsn | null => {
  if (s === "") {
    return null;
  }
  const lsn = parseLsn(s);
  if (lsn === null) {
    ctx.addIssue({ code: "custom", message: `not an LSN: ${JSON.stringify(s)}` });
  }
  return lsn;
});
const lsn = maybeLsn.transform((value, ctx): Lsn => {
  if (value === null) {
    ctx.addIssue({ code: "custom", message: "the LSN is missing" });
  }
  return value ?? noLsn;
});
const putLsn = (value: Lsn | null): string => (value === null ? "" : formatLsn(value));

const position = z.object({ term, lsn });
const ruleset = z.object({ version: uint53, text, recordedAt: position.nullish() }).transform(
  ({ version, text: json, recordedAt }): t.RulesetText => ({
    version,
    text: json,
    ...(recordedAt === null || recordedAt === undefined ? {} : { recordedAt }),
  }),
);
const refusal = z.object({
  code: text.min(1),
  message: text,
  promisedTerm: term,
  promisedTo: maybeCoordinator,
  incarnation: optionalText,
});
const maybeReceiver = z.object({
  state: z.enum(["streaming", "connecting", "stopped"]),
  timeline: term,
  lastMessageAgeMs: uint32,
});
const follower = z.object({
  node: nodeId,
  member: z.boolean(),
  pid: uint32,
  timeline: term,
  writtenLsn: maybeLsn,
  flushedLsn: maybeLsn,
  appliedLsn: maybeLsn,
  replyAgeMs: uint32,
  life: optionalText,
  ignored: optionalText,
});

const slotReport = z.object({
  name: text,
  kind: z.enum(["logical", "physical"]),
  database: z.string(),
  failover: z.boolean(),
  copy: z.boolean(),
  temporary: z.boolean(),
  active: z.boolean(),
  invalid: z.string(),
  walBytes: uint53,
  xidAge: uint32,
  idleSeconds: uint32,
});
const pages = z.object({
  bad: z.array(z.object({ file: text, block: uint32, database: optionalText, table: optionalText })),
  foundAt: optionalText,
  soundFor: optionalText,
  checking: z.boolean(),
  hindrance: optionalText,
});

const leadership = z
  .object({
    version: uint53,
    zone: text,
    priorities: z.record(text, z.int()),
    returnAfterMs: uint32,
    pauseId: text,
    pauseLeftMs: uint32,
  })
  .transform(
    ({ version, zone, priorities, returnAfterMs, pauseId: id, pauseLeftMs: leftMs }): Leadership => ({
      version,
      ...(zone !== "" && { zone }),
      ...(Object.keys(priorities).length > 0 && { priorities }),
      ...(returnAfterMs > 0 && { returnAfterMs }),
      ...(id !== "" && { pause: { id, leftMs } }),
    }),
  );

/** Fields that say nothing are left out of a node's checks and delays. */
const check = z
  .object({
    name: text,
    state: z.enum(checkStates).catch("unknown"),
    stops: z.array(text).transform((all) => abilities.filter((each) => all.includes(each))),
    reason: text,
    mend: text,
    cure: text.optional(),
  })
  .transform(({ cure, ...rest }) => (cure === "restart" ? { ...rest, cure: "restart" as const } : rest));

const delays = z
  .object({
    processorMs: uint32,
    diskMs: uint32,
    flushMs: uint32.default(0),
    ioMegabytesPerSecond: uint32.default(0),
  })
  .transform(({ flushMs, ioMegabytesPerSecond, ...peaks }) => ({
    ...peaks,
    ...(flushMs > 0 && { flushMs }),
    ...(ioMegabytesPerSecond > 0 && { ioMegabytesPerSecond }),
  }));

const nodeStatusFields = z.object({
  node: nodeId,
  zone: text,
  region: text,
  cluster: text,
  host: text,
  pgPort: uint32,
  grpcPort: uint32,
  httpPort: uint32,
  postgres: z.enum(t.postgresStates),
  state: z.union([z.enum(t.extensionStates), z.literal("").transform(() => null)]),
  term,
  promisedTerm: term,
  promisedTo: maybeCoordinator,
  fenceTerm: term,
  pid: uint32.transform((pid) => (pid === 0 ? null : pid)),
  inRecovery: z.boolean(),
  consistent: z.boolean(),
  position: position.nullable(),
  termStartLsn: maybeLsn,
  oldestLsn: maybeLsn,
  commitLsn: maybeLsn,
  receivedLsn: maybeLsn,
  flushedLsn: maybeLsn,
  appliedLsn: maybeLsn,
  rule: optionalText,
  joint: z.array(text),
  ruleset: ruleset.nullable(),
  pending: ruleset.nullable(),
  leader: maybeNodeId,
  receiver: maybeReceiver.nullable(),
  followers: z.array(follower),
  quiesced: z.boolean(),
  waiting: uint32,
  systemIdentifier: optionalText,
  seq: uint53,
  lastExit: optionalText,
  operatorStopped: z.boolean(),
  sidecarVersion: text,
  wasLeader: z.boolean(),
  clone: z.object({ from: nodeId, doneBytes: uint53, totalBytes: uint53 }).nullable(),
  controlAgeMsPlusOne: uint32,
  diskStuckMs: uint32,
  delays: delays.nullish(),
  restsMs: uint32.default(0),
  topology: text.optional(),
  question: text.optional(),
  sleep: z.enum(sleepPhases).optional().catch(undefined),
  slots: z.object({ names: z.array(text) }).nullish(),
  allSlots: z.object({ list: z.array(slotReport) }).nullish(),
  diskFull: optionalText,
  disk: diskReportSchema.nullish(),
  incarnation: optionalText,
  damage: optionalText,
  pages: pages.nullish(),
  checks: z.object({ list: z.array(check) }).nullish(),
  warnings: z.array(z.object({ kind: text, reason: text, advice: text })).default([]),
  stalenessMsPlusOne: uint32.default(0),
  awaitsSnapshot: z.boolean().optional(),
  lastError: text.optional(),
  leftFor: text.optional(),
  leadership: leadership.nullish(),
  job: z.object({ ageMs: uint32 }).nullish(),
  leaderEndpoint: z.object({ host: text, port: uint32 }).nullish(),
  replayDelays: z.record(text, uint32).default({}),
  refused: z.array(z.object({ node: nodeId, ageMs: uint32 })),
  aside: z.array(z.object({ directory: text, incarnation: optionalText, bytes: uint53 })),
  backup: z.string(),
});

const nodeStatus = nodeStatusFields.transform(
  ({
    controlAgeMsPlusOne,
    backup,
    delays,
    disk,
    restsMs,
    topology,
    question,
    sleep,
    slots,
    allSlots,
    pages,
    checks,
    warnings,
    stalenessMsPlusOne,
    awaitsSnapshot,
    lastError,
    leftFor,
    leadership,
    job,
    leaderEndpoint,
    replayDelays,
    ...fields
  }): t.NodeStatus => ({
    ...fields,
    controlAgeMs: controlAgeMsPlusOne === 0 ? null : controlAgeMsPlusOne - 1,
    ...(backup === "" ? {} : { backup }),
    ...(delays ? { delays } : {}),
    ...(disk ? { disk } : {}),
    ...(topology ? { topology } : {}),
    ...(question ? { question } : {}),
    ...(sleep ? { sleep } : {}),
    ...(pages ? { pages } : {}),
    ...(checks ? { checks: checks.list } : {}),
    ...(warnings.length === 0 ? {} : { warnings }),
    ...(stalenessMsPlusOne === 0 ? {} : { stalenessMs: stalenessMsPlusOne - 1 }),
    ...(awaitsSnapshot ? { awaitsSnapshot } : {}),
    ...(lastError ? { lastError } : {}),
    ...(leftFor ? { leftFor } : {}),
    ...(leadership ? { leadership } : {}),
    ...(job ? { job } : {}),
    ...(leaderEndpoint ? { leaderEndpoint } : {}),
    ...(Object.keys(replayDelays).length === 0 ? {} : { replayDelays }),
    ...(restsMs === 0 ? {} : { restsMs }),
    ...(slots ? { slots: slots.names } : {}),
    ...(allSlots ? { allSlots: allSlots.list } : {}),
  }),
);

const putPosition = (p: t.Position): Wire => ({ term: p.term, lsn: putLsn(p.lsn) });
const putRuleset = (r: t.RulesetText): Wire => ({
  ...r,
  recordedAt: r.recordedAt === undefined ? null : putPosition(r.recordedAt),
});
const putRefusal = (r: t.Refusal): Wire => ({
  ...r,
  promisedTo: r.promisedTo ?? "",
  incarnation: r.incarnation ?? "",
});

const putPages = (p: NonNullable<t.NodeStatus["pages"]>): Wire => ({
  bad: p.bad.map((each) => ({ ...each, database: each.database ?? "", table: each.table ?? "" })),
  foundAt: p.foundAt ?? "",
  soundFor: p.soundFor ?? "",
  checking: p.checking,
  hindrance: p.hindrance ?? "",
});

function putStatus(status: t.NodeStatus): Wire {
  const { controlAgeMs, stalenessMs, backup, slots, ...s } = status;
  return {
    ...s,
    controlAgeMsPlusOne: controlAgeMs === null ? 0 : controlAgeMs + 1,
    stalenessMsPlusOne: stalenessMs === undefined ? 0 : Math.min(stalenessMs + 1, 0xffffffff),
    backup: backup ?? "",
    slots: slots === undefined ? null : { names: slots },
    allSlots: s.allSlots === undefined ? null : { list: s.allSlots },
    state: s.state ?? "",
    promisedTo: s.promisedTo ?? "",
    pid: s.pid ?? 0,
    position: s.position === null ? null : putPosition(s.position),
    termStartLsn: putLsn(s.termStartLsn),
    oldestLsn: putLsn(s.oldestLsn),
    commitLsn: putLsn(s.commitLsn),
    receivedLsn: putLsn(s.receivedLsn),
    flushedLsn: putLsn(s.flushedLsn),
    appliedLsn: putLsn(s.appliedLsn),
    rule: s.rule ?? "",
    incarnation: s.incarnation ?? "",
    damage: s.damage ?? "",
    pages: s.pages === undefined ? null : putPages(s.pages),
    checks: s.checks === undefined ? null : { list: s.checks },
    leadership:
      s.leadership === undefined
        ? null
        : { ...s.leadership, pauseId: s.leadership.pause?.id, pauseLeftMs: s.leadership.pause?.leftMs },
    diskFull: s.diskFull ?? "",
    aside: s.aside.map((each) => ({ ...each, incarnation: each.incarnation ?? "" })),
    ruleset: s.ruleset === null ? null : putRuleset(s.ruleset),
    pending: s.pending === null ? null : putRuleset(s.pending),
    leader: s.leader ?? "",
    followers: s.followers.map((f) => ({
      ...f,
      writtenLsn: putLsn(f.writtenLsn),
      flushedLsn: putLsn(f.flushedLsn),
      appliedLsn: putLsn(f.appliedLsn),
      life: f.life ?? "",
      ignored: f.ignored ?? "",
    })),
    systemIdentifier: s.systemIdentifier ?? "",
    lastExit: s.lastExit ?? "",
  };
}

/** A message whose TypeScript shape equals its wire shape. */
function plain<T extends object>(schema: z.ZodType<T>): Codec<T> {
  return { decode: (wire) => schema.parse(wire), encode: (value) => ({ ...value }) as Wire };
}

/** A reply: either a refusal or the fields of `schema`. */
function reply<T extends object>(schema: z.ZodType<T>, encode: (value: T) => Wire): Codec<t.Reply<T>> {
  const refused = z.object({ refusal: refusal.nullable() });
  return {
    decode: (wire) => {
      const r = refused.parse(wire).refusal;
      return r === null ? { ok: true, ...schema.parse(wire) } : { ok: false, refusal: r };
    },
    encode: (value) => {
      if (!value.ok) {
        return { refusal: putRefusal(value.refusal) };
      }
      const { ok: _, ...fields } = value;
      return encode(fields as unknown as T);
    },
  };
}

export const statusCodec: Codec<t.NodeStatus> = {
  decode: (wire) => nodeStatus.parse(wire),
  encode: putStatus,
};

const fetchRequest = z.object({
  term,
  coordinator,
  from: nodeId,
  host: text.min(1),
  port: uint32,
  target: position,
  timeoutMs: uint32,
});

const recruited = z
  .object({
    position,
    commitLsn: maybeLsn,
    lostUpTo: position.nullish(),
    ruleset: ruleset.nullable(),
    tailRulesets: z.array(ruleset),
    systemIdentifier: optionalText,
    inRecovery: z.boolean(),
    leaseMs: uint32,
    upMs: uint32,
    incarnation: optionalText,
    namesLife: z.boolean(),
    status: nodeStatus,
  })
  .transform(({ lostUpTo, ...others }) => ({ ...others, ...(lostUpTo && { lostUpTo }) }));

const electRequest = z.object({
  term,
  coordinator,
  rule: text.min(1),
  joint: z.array(text),
  ruleset,
});

const followRequest = z.object({
  term: positiveTerm,
  coordinator,
  leader: nodeId,
  host: text.min(1),
  port: uint32,
  member: z.boolean(),
  counts: optionalText,
});

const changeRulesetRequest = z.object({ term: positiveTerm, rule: text.min(1), ruleset, timeoutMs: uint32 });

const controlRequest = z.object({
  action: z.enum(t.controlActions),
  term,
  incarnation: optionalText,
  counts: optionalText,
  finding: optionalText,
  pid: z.number().default(0),
});

export const codecs = {
  recruit: {
    request: plain<t.RecruitRequest>(z.object({ term: positiveTerm, coordinator, reason: text })),
    reply: reply<t.Recruited>(recruited, (r) => ({
      ...r,
      position: putPosition(r.position),
      commitLsn: putLsn(r.commitLsn),
      lostUpTo: r.lostUpTo === undefined ? null : putPosition(r.lostUpTo),
      ruleset: r.ruleset === null ? null : putRuleset(r.ruleset),
      tailRulesets: r.tailRulesets.map(putRuleset),
      systemIdentifier: r.systemIdentifier ?? "",
      incarnation: r.incarnation ?? "",
      status: putStatus(r.status),
    })),
  },
  fetch: {
    request: {
      decode: (wire: unknown): t.FetchRequest => fetchRequest.parse(wire),
      encode: (r: t.FetchRequest): Wire => ({ ...r, target: putPosition(r.target) }),
    },
    reply: reply<t.Fetched>(z.object({ position }), (r) => ({ position: putPosition(r.position) })),
  },
  elect: {
    request: {
      decode: (wire: unknown): t.ElectRequest => electRequest.parse(wire),
      encode: (r: t.ElectRequest): Wire => ({ ...r, ruleset: putRuleset(r.ruleset) }),
    },
    reply: reply<t.Elected>(z.object({ position }), (r) => ({ position: putPosition(r.position) })),
  },
  follow: {
    request: {
      decode: (wire: unknown): t.FollowRequest => {
        const { counts, ...request } = followRequest.parse(wire);
        return counts === null ? request : { ...request, counts };
      },
      encode: (r: t.FollowRequest): Wire => ({ ...r, counts: r.counts ?? "" }),
    },
    reply: reply<t.Followed>(z.object({ done: z.enum(["following", "cloning"]) }), (r) => ({ ...r })),
  },
  changeRuleset: {
    request: {
      decode: (wire: unknown): t.ChangeRulesetRequest => changeRulesetRequest.parse(wire),
      encode: (r: t.ChangeRulesetRequest): Wire => ({ ...r, ruleset: putRuleset(r.ruleset) }),
    },
    reply: reply<t.RulesetChanged>(z.object({ lsn }), (r) => ({ lsn: putLsn(r.lsn) })),
  },
  quiesce: {
    request: plain<t.QuiesceRequest>(z.object({ term: positiveTerm, on: z.boolean(), timeoutMs: uint32 })),
    reply: reply<t.Quiesced>(z.object({ lsn: maybeLsn }), (r) => ({ lsn: putLsn(r.lsn) })),
  },
  bootstrap: {
    request: plain<t.BootstrapRequest>(z.object({ cluster: text.min(1) })),
    reply: reply<t.Bootstrapped>(z.object({ systemIdentifier: text.min(1) }), (r) => ({ ...r })),
  },
  control: {
    request: {
      decode: (wire: unknown): t.ControlRequest => {
        const { action, term: of, incarnation, counts, finding, pid } = controlRequest.parse(wire);
        return {
          action,
          ...(of === 0 ? {} : { term: of }),
          ...(incarnation === null ? {} : { incarnation }),
          ...(counts === null ? {} : { counts }),
          ...(finding === null ? {} : { finding }),
          ...(pid === 0 ? {} : { pid }),
        };
      },
      encode: (r: t.ControlRequest): Wire => ({
        action: r.action,
        term: r.term ?? 0,
        incarnation: r.incarnation ?? "",
        counts: r.counts ?? "",
        finding: r.finding ?? "",
        pid: r.pid ?? 0,
      }),
    },
    reply: reply<t.Controlled>(z.object({ status: nodeStatus }), (r) => ({ status: putStatus(r.status) })),
  },
  record: {
    request: plain<t.RecordRequest>(z.object({ event: text.min(2) })),
    reply: reply<t.Recorded>(z.object({ kept: z.boolean() }), (r) => ({ ...r })),
  },
  events: {
    request: plain<t.EventsRequest>(z.object({ limit: uint32 })),
    reply: reply<t.Events>(z.object({ events: z.array(text) }), (r) => ({ ...r })),
  },
  leaseConnections: {
    request: plain<t.LeaseConnectionsRequest>(
      z.object({
        holder: text.min(1).max(200),
        obeys: uint32,
        open: uint32,
        wants: uint32,
        ends: z.boolean(),
        seldom: z.boolean(),
        slowPath: text.max(1_000),
      }),
    ),
    reply: reply<t.LeasedConnections>(
      z.object({ share: uint32, expiresMs: uint32, budget: uint32 }),
      (r) => ({ ...r }),
    ),
  },
  answer: {
    request: plain<t.AnswerRequest>(z.object({ id: text, json: text })),
    reply: plain<object>(z.object({})),
  },
  watch: {
    request: plain<t.WatchRequest>(
      z.object({
        watcher: text,
        intervalMs: uint32,
        idleMs: uint32,
        routesOnly: z.boolean(),
        progressBytes: uint32,
        restsUnderLoad: z.boolean(),
        withTopology: z.boolean(),
        answersAs: text.max(300),
      }),
    ),
    reply: statusCodec,
  },
} as const;

export const SidecarService: ServiceClientConstructor = loadService("Sidecar");
export const ManagementService: ServiceClientConstructor = loadService("Management");
export const ShardsService: ServiceClientConstructor = loadService("Shards");
