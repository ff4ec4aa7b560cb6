/** Shards are rows, and zones are columns: a lost zone is a red column. */
import { h } from "preact";
import type { Action, NodeView, Overview, ShardDetails, ShardView } from "../api.ts";
import { withoutCapitals } from "../findings.ts";
import { type ActionRequest, titles } from "./action-dialog.ts";
import { button, bytes, counted, el, span } from "./parts.ts";

type Props = {
  readonly overview: Overview;
  readonly details: readonly ShardDetails[];
  readonly verbs: readonly Action["verb"][];
  readonly ask: (request: ActionRequest) => void;
};

function stateOf(node: NodeView, shard: ShardView, details: ShardDetails | undefined, at: string): string {
  if (node.lacksRoom) {
    return "its disk is full";
  }
  if (node.failedChecks?.length) {
    return withoutCapitals(node.note);
  }
  if (node.role === "leader") {
    const since = details?.leading?.term === shard.term ? details.leading.since : undefined;
    return since === undefined ? "leads" : `has led for ${span(Date.parse(at) - Date.parse(since))}`;
  }
  if (node.works && node.lagBytes !== null) {
    const behind = node.lagBytes === 0 ? [] : [`${bytes(node.lagBytes)} behind`];
    const delay = node.delaySeconds === undefined ? [] : [`replays ${span(node.delaySeconds * 1_000)} later`];
    return `follows ${shard.leader}, ${[...delay, ...behind].join(", ") || "up to date"}`;
  }
  return withoutCapitals(node.note);
}

/** A card's colour is about the node itself. A leader that can't commit isn't well, but the fault may be another's. */
function toneOf(node: NodeView, { writes }: ShardView): string {
  if (node.role === "down" || node.role === "unknown") {
    return "bad";
  }
  if (node.role !== "suspended" && (!node.works || node.lacksRoom || node.failedChecks?.length)) {
    return "warn";
  }
  return node.role === "leader" && writes !== "yes" && writes !== "stuck" ? "unsure" : "good";
}

function nodeCard(node: NodeView, shard: ShardView, props: Props) {
  const details = props.details.find(({ name }) => name === shard.name);
  const sessions = node.works ? details?.sessions[node.id] : undefined;
  return h(
    "li",
    { key: node.id, class: `node ${toneOf(node, shard)} ${node.role}`, "data-node": node.id },
    el(
      ".row",
      el("b", node.id),
      el("span.badge", node.role === "unknown" ? "no answer" : node.role),
      h("span", { class: "muted small address", title: node.address }, node.address),
    ),
    el("p", stateOf(node, shard, details, props.overview.at)),
    el(
      "p.muted.small.sessions",
      sessions &&
        `${counted(sessions.open, "session")}, ${sessions.active} active${sessions.blocked > 0 ? `, ${sessions.blocked} blocked by locks` : ""}`,
    ),
  );
}

function shardRow(shard: ShardView, zones: readonly string[], props: Props) {
  const { name, nodes, term, policy } = shard;
  const verbs = props.verbs.filter((verb) => verb !== "start" || nodes.some(({ stopped }) => stopped));
  const title = `${props.overview.shards.length > 1 ? "Shard" : "Cluster"} ${name}`;
  return h(
    "section",
    { key: name, class: "panel shard", "aria-label": title },
    el(".row", el("h2", title), policy !== null && el("span.muted.small", `policy ${policy} · term ${term}`)),
    el(
      ".zones",
      zones.map((zone) => {
        const here = nodes.filter((node) => node.zone === zone);
        return el(
          here.length === 0 ? ".zone.empty" : ".zone",
          el("h3", el("span.word", "Zone "), zone),
          el(
            "ul",
            here.map((node) => nodeCard(node, shard, props)),
          ),
        );
      }),
    ),
    verbs.length > 0 &&
      el(
        ".buttons",
        verbs.map((verb) =>
          button(titles[verb], () => props.ask({ verb, shard }), { key: verb, "aria-haspopup": "dialog" }),
        ),
      ),
  );
}

export function topology(props: Props) {
  const { shards } = props.overview;
  const zones = [...new Set(shards.flatMap(({ nodes }) => nodes.map(({ zone }) => zone)))].sort();
  return shards.map((shard) => shardRow(shard, zones, props));
}
