/** Whom a recovery shuts out. The survivor's record may be older than what the lost machines have done. Pure. */
import { mergeRevoked, type Revoked, validGeneration } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { nextEra } from "@quorate/consensus";

/** Revokes generations far above the known ones, because a lost machine may have a certificate of a later one. */
export function withGivenUp(record: ClusterRecord, lost: readonly string[]): ClusterRecord {
  const known = record.revokedCertificates;
  const revoked: Revoked[] = lost.map((name) => ({
    name,
    generation: nextEra(validGeneration(name, known)),
  }));
  return {
    ...record,
    nodes: record.nodes.filter(({ id }) => !lost.includes(id)),
    formerIds: [...new Set([...record.formerIds, ...lost])],
    revokedCertificates: mergeRevoked(known, revoked),
  };
}

/** `older` is the database's row from the former era. The survivor's WAL may have had a later record than its file. */
export function withRevocationsOf(record: ClusterRecord, older: ClusterRecord): ClusterRecord {
  if (record.nodes.length === 0) {
    return record;
  }
  const isKnown = (id: string): boolean =>
    record.formerIds.includes(id) || record.nodes.some((node) => node.id === id);
  const unknown = [...older.nodes.map(({ id }) => id), ...older.formerIds].filter((id) => !isKnown(id));
  const ofOthers = older.revokedCertificates?.filter(
    ({ name }) => !record.nodes.some(({ id }) => id === name),
  );
  const logins = mergeRevoked(record.revokedLogins, older.revokedLogins);
  const merged = {
    ...record,
    revokedCertificates: mergeRevoked(record.revokedCertificates, ofOthers),
    ...(logins.length > 0 && { revokedLogins: logins }),
  };
  return withGivenUp(merged, unknown);
}
