/**
 * The gateways' settings and the public names, as one node sees them. They are in the cluster's record. Release 0.4 had
 * them in each sidecar.json, so a value in that file counts on its node until the record has taken or replaced it.
 *
 * A value becomes the cluster's only if all machines have it, or if an operator sets it. Until then each machine keeps
 * what it had, and a new node or a copy gets nothing on which machines are known to differ. Pure.
 */
import { hash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { z } from "zod";
import type { ClusterRecord } from "./cluster-record.ts";
import { type PoolerSettings, poolerSettingsSchema } from "./pooler-settings.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

export type RecordedSection = Pick<ClusterRecord, "gateway" | "names" | "takenFromFiles" | "onMachines">;
type Values = Readonly<Record<string, unknown>>;

/** `pending` has the keys of `pooler`, and `names`, that the record hasn't dealt with. */
export const gatewayFileSchema = z.object({
  node: z.string(),
  machine: z.string(),
  pending: z.record(z.string(), z.unknown()),
});
export type GatewayFile = z.infer<typeof gatewayFileSchema>;

/** The record is stored as jsonb, which reorders keys. */
function digestOf(value: unknown): string {
  const sorted = (_key: string, each: unknown): unknown =>
    typeof each === "object" && each !== null && !Array.isArray(each)
      ? Object.fromEntries(Object.entries(each).sort(([a], [b]) => (a < b ? -1 : 1)))
      : each;
  return hash("sha256", JSON.stringify(value ?? null, sorted)).slice(0, 16);
}

const machineOf = ({ machine, node }: SidecarConfig): string => machine?.id ?? node.id;

/** On a node without a gateway, `pooler` is an old copy that has never had an effect. */
export function gatewayFileOf(config: SidecarConfig, { takenFromFiles }: RecordedSection): GatewayFile {
  const { names = [] } = config.machine ?? {};
  const own =
    config.ports.pooler === undefined ? {} : { ...config.pooler, ...(names.length > 0 && { names }) };
  const machine = machineOf(config);
  const isPending = ([key, value]: [string, unknown]): boolean =>
    takenFromFiles?.[machine]?.[key] !== digestOf(value);
  return {
    node: config.node.id,
    machine,
    pending: Object.fromEntries(Object.entries(own).filter(isPending)),
  };
}

/** What a later release has stored may be unknown here. It is left out, but unknown rules admit nobody. */
export function usable(gateway: Values): PoolerSettings {
  const entries = Object.entries(gateway).flatMap(([key, value]) => {
    if (poolerSettingsSchema.safeParse({ [key]: value }).success) {
      return [[key, value]];
    }
    return key === "access" ? [[key, [{ action: "reject" }]]] : [];
  });
  return Object.fromEntries(entries);
}

/** The settings that count on this node. */
export function gatewayOf(config: SidecarConfig, record: RecordedSection): PoolerSettings {
  const { names: _, ...own } = gatewayFileOf(config, record).pending;
  return usable({ ...record.gateway, ...own });
}

export const onlyOwnMachine = [{ address: "samehost", action: "allow" }];

/** The settings of a new node or a copy. `asked` is the file of the node that gives them. */
export function settingsForNew(record: RecordedSection, asked?: GatewayFile): Values {
  const all = Object.values({ ...record.onMachines, ...(asked && { [asked.machine]: asked.pending }) });
  const entries = all.flatMap(Object.entries).flatMap(([key, value]) => {
    if (key !== "names" && all.every((each) => isDeepStrictEqual(each[key], value))) {
      return [[key, value]];
    }
    return key === "access" ? [[key, onlyOwnMachine]] : [];
  });
  return { ...Object.fromEntries(entries), ...record.gateway };
}

/** The lists that gateways may have besides this node's. Null stands for a gateway that may have no rules. */
export function othersAccessOf(config: SidecarConfig, record: RecordedSection): unknown[] {
  const { access } = gatewayOf(config, record);
  return [record.gateway ?? {}, ...Object.values(record.onMachines ?? {}).filter((own) => "access" in own)]
    .map((values) => usable({ ...("access" in values && { access: values["access"] }) }).access ?? null)
    .filter((other) => !isDeepStrictEqual(other, access));
}

/** The names that this node's certificate needs besides its address. */
export function namesOf(config: SidecarConfig, record: RecordedSection): string[] {
  const isOwn = config.ports.pooler === undefined || "names" in gatewayFileOf(config, record).pending;
  return [...new Set([...(record.names ?? []), ...((isOwn && config.machine?.names) || [])])];
}

/** From now on, these values of the files no longer count. A later edit of a file counts again. */
export function superseding<Of extends RecordedSection>(record: Of, files: readonly GatewayFile[]): Of {
  const takenFromFiles = { ...record.takenFromFiles };
  const some = files.filter(({ pending }) => Object.keys(pending).length > 0);
  for (const { machine, pending } of some) {
    const digests = Object.entries(pending).map(([key, value]) => [key, digestOf(value)]);
    takenFromFiles[machine] = { ...takenFromFiles[machine], ...Object.fromEntries(digests) };
  }
  const left = Object.entries(record.onMachines ?? {}).map(([machine, values]) => {
    const gone = some.find((file) => file.machine === machine)?.pending ?? {};
    return [machine, Object.fromEntries(Object.entries(values).filter(([key]) => !(key in gone)))];
  });
  return some.length === 0 ? record : withOwnValues({ ...record, takenFromFiles }, Object.fromEntries(left));
}

function withOwnValues<Of extends RecordedSection>(record: Of, onMachines: Record<string, Values>): Of {
  if (Object.values(onMachines).some((values) => Object.keys(values).length > 0)) {
    return { ...record, onMachines };
  }
  return record.onMachines === undefined ? record : { ...record, onMachines: undefined };
}

export const onlyKeys = (
  file: GatewayFile,
  keeps: (key: string, value: unknown) => boolean,
): GatewayFile => ({
  ...file,
  pending: Object.fromEntries(Object.entries(file.pending).filter(([key, value]) => keeps(key, value))),
});

/**
 * Takes each setting on which all machines agree, and all names, and notes the other values of each machine. In `files`,
 * undefined stands for a machine that didn't answer.
 */
export function takingFiles<Of extends RecordedSection>(
  record: Of,
  files: readonly (GatewayFile | undefined)[],
): Of {
  const answered = files.filter((file) => file !== undefined);
  let taken = record;
  for (const [key, value] of answered.flatMap(({ pending }) => Object.entries(pending))) {
    if (key === "names") {
      taken = {
        ...taken,
        names: [...new Set([...(taken.names ?? []), ...z.array(z.string()).parse(value)])],
      };
    } else if (files.every((file) => isDeepStrictEqual(file?.pending[key], value))) {
      taken = { ...taken, gateway: { ...taken.gateway, [key]: value } };
    }
  }
  const isTaken = (key: string, value: unknown): boolean =>
    key === "names" || isDeepStrictEqual(taken.gateway?.[key], value);
  const own = answered.map((file) => [
    file.machine,
    onlyKeys(file, (...entry) => !isTaken(...entry)).pending,
  ]);
  const ofSilent = answered.length < files.length ? record.onMachines : {};
  return superseding(
    withOwnValues(taken, { ...ofSilent, ...Object.fromEntries(own) }),
    answered.map((file) => onlyKeys(file, isTaken)),
  );
}

/** For `quorate status`: where this node's sidecar.json says something else than the cluster. */
export function fileWarnings(config: SidecarConfig, record: RecordedSection): string[] {
  const { machine, pending } = gatewayFileOf(config, record);
  const differing = Object.keys(pending).filter(
    (key) => key !== "names" && !isDeepStrictEqual(pending[key], record.gateway?.[key]),
  );
  const removed = Object.entries(record.takenFromFiles?.[machine] ?? {}).filter(
    ([key, digest]) =>
      !(key in (config.pooler ?? { [key]: true })) && digest === digestOf(record.gateway?.[key]),
  );
  const isOnlyOpen =
    config.ports.pooler !== undefined &&
    (pending["access"] ?? record.gateway?.["access"]) === undefined &&
    Object.values(record.onMachines ?? {}).some((own) => "access" in own);
  return [
    ...(isOnlyOpen
      ? [
          `its gateway admits everybody, but other machines have pooler.access in their sidecar.json. Choose one value for all nodes with "quorate cluster set gateway.access=…"`,
        ]
      : []),
    ...differing.map(
      (key) =>
        `pooler.${key} in its sidecar.json differs from the cluster's setting, and counts only on this node. Choose one value for all nodes with "quorate cluster set gateway.${key}=…"`,
    ),
    ...removed.map(
      ([key]) =>
        `pooler.${key} was removed from its sidecar.json, but still counts as the cluster's setting. Run "quorate cluster set --unset gateway.${key}", or remove the whole section to keep the setting`,
    ),
  ];
}
