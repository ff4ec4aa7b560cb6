/** What `status` says about replication slots. Pure. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import type { SlotReport } from "@quorate/consensus";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

/** As in the alert QuorateSlotUnread. */
const maxIdleSeconds = 3_600;
const maxWalBytes = 2 ** 30;

const minutes = (seconds: number): string =>
  seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`;

/** Without copies, which are shown with the leader's slot. */
function ownSlots({ nodes }: ClusterPicture): (readonly [NodePicture, SlotReport])[] {
  return nodes.flatMap((node) =>
    (node.slots ?? []).flatMap((slot) => (slot.copy ? [] : [[node, slot] as const])),
  );
}

function stateOf({ invalid, active, idleSeconds }: SlotReport): string {
  if (invalid !== "") {
    return `INVALID (${invalid})`;
  }
  return active ? "in use" : `idle for ${minutes(idleSeconds)}`;
}

function noteOn({ leader, nodes }: ClusterPicture, { id }: NodePicture, slot: SlotReport): string {
  if (slot.invalid !== "" || slot.temporary) {
    return slot.temporary ? "temporary" : "";
  }
  if (id !== leader) {
    return leader === null ? "" : "only on this node, which doesn't lead";
  }
  if (slot.kind === "physical") {
    return "a leader change loses it";
  }
  const isCopy = (each: SlotReport): boolean =>
    each.name === slot.name && each.copy && !each.temporary && each.invalid === "";
  const idsWith = (wanted: boolean): string =>
    nodes
      .flatMap((node) => (node.id !== id && node.slots?.some(isCopy) === wanted ? [node.id] : []))
      .join(", ");
  const [holders, lacking] = [idsWith(true), idsWith(false)];
  return [holders && `copied to ${holders}`, lacking && `NO COPY on ${lacking}`].filter(Boolean).join("; ");
}

/** With its heading. Empty if no node has a slot. */
export function slotTable(picture: ClusterPicture): string[][] {
  const rows = ownSlots(picture).map(([node, slot]) => [
    slot.name,
    node.id,
    slot.kind === "logical" ? `logical, in ${slot.database}` : slot.kind,
    stateOf(slot),
    formatBytes(slot.walBytes),
    noteOn(picture, node, slot),
  ]);
  return rows.length === 0 ? [] : [["SLOT", "NODE", "KIND", "STATE", "WAL KEPT", "NOTE"], ...rows];
}

export function slotAlarms(picture: ClusterPicture): string[] {
  return ownSlots(picture).flatMap(([{ id }, slot]) => {
    const { name, invalid, walBytes, idleSeconds, xidAge } = slot;
    const drop = `run on ${id}: SELECT pg_drop_replication_slot('${name}')`;
    if (invalid !== "") {
      return [
        `SLOT INVALID: ${name} on ${id} has lost changes (${invalid}). Its consumer must be set up again. First ${drop}`,
      ];
    }
    const holds = `keeps ${formatBytes(walBytes)} of WAL, and holds back vacuum by ${xidAge} transactions`;
    return idleSeconds > maxIdleSeconds || walBytes > maxWalBytes
      ? [`SLOT UNREAD: ${name} on ${id} is ${stateOf(slot)}, ${holds}. Check its consumer, or ${drop}`]
      : [];
  });
}
