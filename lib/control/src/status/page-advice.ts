/** What `status` says about bad pages. Pure. */
import { describeBadPage } from "@quorate/consensus/page-rows.ts";
import type { ClusterPicture, NodePicture } from "./cluster-status.ts";

const isDamaged = ({ pages }: NodePicture): boolean => (pages?.bad.length ?? 0) > 0;

function wayOut({ leader, nodes, ruleset }: ClusterPicture, { id, pages }: NodePicture): string {
  const sound = nodes.filter((node) => !isDamaged(node) && (node.streaming || node.id === leader));
  if (sound.length === 0) {
    return 'No running node has an undamaged copy, so all data stays as it is. Bring such a node back, or see "Bad pages" in docs/recover.md.';
  }
  if (id === leader) {
    const next = sound.find((node) => ruleset?.leaders[node.id] !== undefined);
    return next === undefined
      ? 'No node with an undamaged copy may lead. See "Bad pages" in docs/recover.md.'
      : `${id} hands over automatically when another node has checked its pages. To do that now: "quorate switchover --to ${next.id}"`;
  }
  const command = `"quorate node replace ${id}"`;
  if (nodes.some((node) => node.id === leader && isDamaged(node))) {
    return `${id} stays as it is until a node with an undamaged copy leads.`;
  }
  return typeof pages?.hindrance === "string"
    ? `${id} is not rebuilt automatically: ${pages.hindrance}. By hand: ${command}`
    : `${id} is rebuilt automatically as soon as that is safe; "quorate explain" says what it waits for. By hand: ${command}`;
}

export function badPages(picture: ClusterPicture): string[] {
  return picture.nodes
    .filter(isDamaged)
    .flatMap((node) => [
      ...(node.pages?.bad ?? []).map((page) => `BAD PAGE on ${node.id}: ${describeBadPage(page)}.`),
      `  ${wayOut(picture, node)}`,
    ]);
}
