/** An import's findings, as a major upgrade says them. Pure. */
import type { Finding } from "@quorate/config/import-spec.ts";

/** The upgrade itself looks for these, also before a switch. */
const leftOut =
  /^(superuser|catalog_rights|security_labels|extension_tables|event_triggers|large_objects|subscriptions|publications(_of_all)?|max_replication_slots|max_wal_senders)$/;

export function forUpgrade(finding: Finding): Finding[] {
  const { topic } = finding;
  const text = finding.text
    .replace(/\b([Tt]he) import\b/g, "$1 upgrade")
    .replace("aren't imported", "aren't copied");
  const mend = topic.startsWith("wal_")
    ? ["quorate cluster set --value max_slot_wal_keep_size=50GB"]
    : finding.mend;
  return leftOut.test(topic) ? [] : [{ ...finding, text, mend }];
}
