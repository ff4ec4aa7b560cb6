/** What `status` says about bad pages. Pure. */
import { describeBadPage } from "@quorate/consensus/internal/page-rows.ts";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

const isDamaged = ({ pages }: NodePicture): boolean => (pages?.bad.length ?? 0) > 0;

function wayOut({ leader, nodes, ruleset }: ClusterPicture, { id, pages }: NodePicture): string {
  const sound = nodes.filter((node) => !isDamaged(node) && (node.streaming || node.id === leader));
  if (sound.length === 0) {
    return 'No node that works has a sound copy, so all data stays as it is. Bring such a node back, or see "Bad pages" in docs/repairs.md.';
  }
  if (id === leader) {
    const next = sound.find((node) => ruleset?.leaders[node.id] !== undefined);
    return next === undefined
      ? 'No node with a sound copy may lead. See "Bad pages" in docs/repairs.md.'
      : `${id} hands over by itself when another node has checked its pages. At once: "quorate switchover --to ${next.id}"`;
  }
  const command = `"quorate node replace ${id}"`;
  if (nodes.some((node) => node.id === leader && isDamaged(node))) {
    return `${id} stays as it is until a node with a sound copy leads.`;
  }
  return typeof pages?.hindrance === "string"
    ? `${id} is not rebuilt by itself: ${pages.hindrance}. By hand: ${command}`
    : `${id} is rebuilt by itself as soon as that is safe; "quorate explain" says what it waits for. By hand: ${command}`;
}

export function badPages(picture: ClusterPicture): string[] {
  return picture.nodes
    .filter(isDamaged)
    .flatMap((node) => [
      ...(node.pages?.bad ?? []).map((page) => `BAD PAGE on ${node.id}: ${describeBadPage(page)}.`),
      `  ${wayOut(picture, node)}`,
    ]);
}
