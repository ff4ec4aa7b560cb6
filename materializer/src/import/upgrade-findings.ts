/** What an import only warns of, a major upgrade must not lose. Pure. */
import type { Finding } from "@quorate/config/import-wish.ts";

const again = "Drop them, and make them again after the upgrade. Or upgrade with --in-place.";
const blocking: Readonly<Record<string, string>> = {
  event_triggers: again,
  publications: again,
};
/** The upgrade itself counts slots, senders and the rows of extensions. */
const leftOut = /^(superuser|extension_tables|publications_of_all|max_replication_slots|max_wal_senders)$/;

export function forUpgrade(finding: Finding): Finding[] {
  const { topic } = finding;
  const text = finding.text
    .replace(/\b([Tt]he) import\b/g, "$1 upgrade")
    .replace("aren't imported", "aren't copied");
  const instead = blocking[topic];
  if (instead !== undefined) {
    return [{ level: "blocks", topic, text, mend: [instead] }];
  }
  const mend = topic.startsWith("wal_")
    ? ["quorate cluster set --value max_slot_wal_keep_size=50GB"]
    : finding.mend;
  return leftOut.test(topic) ? [] : [{ ...finding, text, mend }];
}
