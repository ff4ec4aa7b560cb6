/** The version of everything that Quorate stores, and how a reader treats what it doesn't know (docs/formats.md). */
import { commonErrors } from "./error-codes.ts";

export type Format = {
  /** The newest that this release reads, and the one that it writes. */
  readonly version: number;
  /** Who writes it. That decides whether an unknown key is a typo: always, if it looks like one, or never. */
  readonly writer: "people" | "both" | "quorate";
  /** A key that holds the version, besides `format`. */
  readonly versionKey?: string;
};

export const formats = {
  sidecarConfig: { version: 1, writer: "people" },
  gatewayConfig: { version: 1, writer: "people" },
  orchestratorConfig: { version: 1, writer: "people" },
  shardList: { version: 1, writer: "both" },
  cluster: { version: 1, writer: "both", versionKey: "version" },
  shardPlan: { version: 1, writer: "both" },
  fleet: { version: 1, writer: "both" },
  host: { version: 1, writer: "both" },
  backupSecrets: { version: 1, writer: "quorate" },
  backupSettings: { version: 1, writer: "quorate" },
  backupTasks: { version: 1, writer: "quorate" },
  context: { version: 1, writer: "quorate" },
  replacement: { version: 1, writer: "quorate" },
  jobRequest: { version: 1, writer: "quorate" },
  restorePoints: { version: 1, writer: "quorate" },
  promise: { version: 1, writer: "quorate" },
  life: { version: 1, writer: "quorate" },
  rulesetFile: { version: 2, writer: "quorate" },
  nodeMemory: { version: 1, writer: "quorate" },
  peerAddresses: { version: 1, writer: "quorate" },
  pages: { version: 1, writer: "quorate" },
  sizes: { version: 1, writer: "quorate" },
  outdated: { version: 1, writer: "quorate" },
  founding: { version: 1, writer: "quorate" },
  adoption: { version: 1, writer: "quorate" },
  inPlaceUpgrade: { version: 1, writer: "quorate" },
  twin: { version: 1, writer: "quorate" },
  record: { version: 1, writer: "quorate" },
  rotation: { version: 1, writer: "quorate" },
  leases: { version: 1, writer: "quorate" },
  event: { version: 1, writer: "quorate" },
  history: { version: 1, writer: "quorate" },
  marker: { version: 1, writer: "quorate" },
  fleetMap: { version: 1, writer: "quorate" },
  fleetTables: { version: 1, writer: "quorate" },
  keptData: { version: 1, writer: "quorate" },
  workflow: { version: 1, writer: "quorate" },
} as const satisfies Record<string, Format>;

export const isJsonObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** Undefined: this release knows the format. What has no version, like a bare list, has the first. */
function unknownVersion(format: Format, value: unknown): unknown {
  const found = isJsonObject(value) ? [value["format"], value[format.versionKey ?? "format"]] : [];
  const isKnown = (each: unknown): boolean =>
    each === undefined || (Number.isInteger(each) && Number(each) >= 1 && Number(each) <= format.version);
  return found.find((each) => !isKnown(each));
}

export const knowsFormat = (format: Format, value: unknown): boolean =>
  unknownVersion(format, value) === undefined;

export const newerFormatMessage = (format: Format, where: string, found: string): string =>
  `${where} has format ${found}, but this release of Quorate reads only formats up to ${format.version}: use the newer release that wrote it. Nothing was changed`;

/** Call it before anything is written. `where`: the file or table. */
export function checkFormat(format: Format, value: unknown, where: string): void {
  const found = unknownVersion(format, value);
  if (found !== undefined) {
    throw commonErrors.error("newer_format", newerFormatMessage(format, where, JSON.stringify(found)));
  }
}

/** For writing. Released programs refuse unknown keys in files that people edit, so there the first format stays implied. */
export function stamped<T extends object>(format: Format, value: T): T {
  const isImplied = format.version === 1 && format.writer !== "quorate";
  return isImplied ? value : { ...value, [format.versionKey ?? "format"]: format.version };
}
