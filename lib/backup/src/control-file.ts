/**
 * The system identifier and the limits in pg_control. The identifier shows that nodes belong to one cluster. A restored cluster gets a new one,
 * so that it can never be taken for the old one. Pure: works on the file's bytes.
 *
 * The identifier is the first field. The checksum (CRC-32C of everything before it) follows the last field. Its place
 * differs between versions of Postgres, so every place is tried until the checksum is right.
 */

const table = Uint32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte;
  for (let bit = 0; bit < 8; bit++) {
    crc = crc & 1 ? (crc >>> 1) ^ 0x82f63b78 : crc >>> 1;
  }
  return crc >>> 0;
});

/** CRC-32C, as Postgres uses it. */
export function crc32c(bytes: Uint8Array): number {
  let crc = 0xffffffff;
  for (const byte of bytes) {
    crc = (crc >>> 8) ^ (table[(crc ^ byte) & 0xff] as number);
  }
  return (crc ^ 0xffffffff) >>> 0;
}

const smallestControlData = 200;
const largestControlData = 512;

function checksumOffset(control: Buffer): number {
  const end = Math.min(control.length, largestControlData) - 4;
  for (let at = smallestControlData; at <= end; at += 4) {
    if (control.readUInt32LE(at) === crc32c(control.subarray(0, at))) {
      return at;
    }
  }
  throw new Error("pg_control is damaged or has an unknown format: its checksum doesn't match");
}

export function systemIdentifierOf(control: Buffer): bigint {
  checksumOffset(control);
  return control.readBigUInt64LE(0);
}

/** The last checkpoint of a leader is written: DB_SHUTDOWNED, behind the identifier and two versions. */
export function isShutDown(control: Buffer): boolean {
  checksumOffset(control);
  return control.readUInt32LE(16) === 1;
}

/** A copy with another identifier and the right checksum. */
export function withSystemIdentifier(control: Buffer, identifier: bigint): Buffer {
  const at = checksumOffset(control);
  const changed = Buffer.from(control);
  changed.writeBigUInt64LE(identifier, 0);
  changed.writeUInt32LE(crc32c(changed.subarray(0, at)), at);
  return changed;
}

/** Made as initdb does it: seconds, microseconds and process; `nowMs` and `random` make it unique. */
export function newSystemIdentifier(nowMs: number, random: number): bigint {
  const seconds = BigInt(Math.floor(nowMs / 1000));
  const microseconds = BigInt(Math.floor(nowMs % 1000) * 1000);
  return (seconds << 32n) | (microseconds << 12n) | BigInt(random & 0xfff);
}

/** No server can replay the log of one that allows more of these. The values are pg_controldata's names for them. */
const limitLabels = {
  max_connections: "max_connections",
  max_locks_per_transaction: "max_locks_per_xact",
  max_prepared_transactions: "max_prepared_xacts",
  max_wal_senders: "max_wal_senders",
  max_worker_processes: "max_worker_processes",
};

/** By the name of the setting. */
export type Limits = Readonly<Record<string, number>>;

/** The limits of the server that wrote the log, from a report of pg_controldata. */
export function limitsIn(report: string): Limits {
  return Object.fromEntries(
    Object.entries(limitLabels).flatMap(([name, label]) => {
      const value = new RegExp(`^${label} setting: +(\\d+)`, "m").exec(report)?.[1];
      return value === undefined ? [] : [[name, Number(value)]];
    }),
  );
}

/** In the order of pg_control. */
export const limitNames: readonly string[] = [
  "max_connections",
  "max_worker_processes",
  "max_wal_senders",
  "max_prepared_transactions",
  "max_locks_per_transaction",
];

/** They end two fields before the constant by which Postgres checks the format of floats. */
function limitsOffset(control: Buffer): number {
  const end = checksumOffset(control);
  for (let at = 128; at + 8 <= end; at += 8) {
    if (control.readDoubleLE(at) === 1234567) {
      return at - 4 * (limitNames.length + 2);
    }
  }
  throw new Error("pg_control has an unknown format");
}

/** The same as `limitsIn`, from the file's bytes. */
export function limitsOf(control: Buffer): Limits {
  const first = limitsOffset(control);
  return Object.fromEntries(limitNames.map((name, at) => [name, control.readInt32LE(first + 4 * at)]));
}

/** A copy with these limits and the right checksum. */
export function withLimits(control: Buffer, limits: Limits): Buffer {
  const [first, end] = [limitsOffset(control), checksumOffset(control)];
  const changed = Buffer.from(control);
  for (const [name, value] of Object.entries(limits)) {
    changed.writeInt32LE(value, first + 4 * limitNames.indexOf(name));
  }
  changed.writeUInt32LE(crc32c(changed.subarray(0, end)), end);
  return changed;
}
