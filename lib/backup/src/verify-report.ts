/** What `pgbackrest verify --output=text --verbose` says, with its log at level info. Pure. */

export type VerifyReport = {
  /** For each backup that was read: what is wrong with it, or null. One that is still being made is left out. */
  readonly backups: ReadonlyMap<string, string | null>;
  /** The log names them as missing or invalid. */
  readonly suspectSegments: readonly { readonly archiveId: string; readonly name: string }[];
  /** What is wrong with the archive, in counts. */
  readonly archiveFaults: readonly string[];
  /** pgBackRest has met errors. */
  readonly failed: boolean;
  /** The lines on errors that belong to no backup and no segment. */
  readonly otherFaults: readonly string[];
  readonly segments: number;
  readonly files: number;
};

const faultCounts = /(?:missing|checksum invalid|size invalid|other): [1-9]\d*/g;
const otherFault =
  /No usable \S+ file|duplicate WAL .*|.* may not be recoverable.*|archiveIds .* history list|.* do(?:es)? not match.*/g;

export function parseVerify(output: string): VerifyReport {
  const backups = new Map<string, string | null>();
  // The report is there twice: in the log, and as the result.
  const counts = { segments: new Map<string, number>(), files: new Map<string, number>() };
  const archiveFaults = new Set<string>();
  for (const [block, kind, name = ""] of output.matchAll(
    /\b(archiveId|backup): ([\w.-]+),.*(?:\n +missing: .*)?/g,
  )) {
    const faults = block.match(faultCounts) ?? [];
    const checked = Number(/checked: (\d+)/.exec(block)?.[1] ?? 0);
    const status = /status: ([^,\n]+)/.exec(block)?.[1];
    counts[kind === "backup" ? "files" : "segments"].set(name, checked);
    if (kind === "archiveId" && faults.length > 0) {
      archiveFaults.add(`archive ${name}: ${faults.join(", ")}`);
    } else if (kind === "backup" && status !== "in-progress") {
      const isValid = status === "valid" && faults.length === 0;
      backups.set(name, isValid ? null : faults.join(", ") || (status ?? "invalid"));
    }
  }
  const suspects = output.matchAll(
    /(?:file missing|invalid (?:checksum|size|result)) '?([\d.]+-\d+)\/[0-9A-F]{16}\/([0-9A-F]{24})-/g,
  );
  const sum = (map: ReadonlyMap<string, number>): number =>
    [...map.values()].reduce((all, each) => all + each, 0);
  return {
    backups,
    suspectSegments: [...suspects].map(([, archiveId = "", name = ""]) => ({ archiveId, name })),
    archiveFaults: [...archiveFaults],
    failed: /^\s*status: error/m.test(output),
    otherFaults: [...new Set(output.match(otherFault))],
    segments: sum(counts.segments),
    files: sum(counts.files),
  };
}
