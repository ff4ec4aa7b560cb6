/** Shards are rows, and zones are columns: a lost zone is a red column. */
import { h } from "preact";
import type { Action, NodeView, Overview, ShardDetails, ShardView } from "../api.ts";
import { type ActionRequest, titles } from "./action-dialog.ts";
import { button, bytes, counted, el, span } from "./parts.ts";

type Props = {
  readonly overview: Overview;
  readonly details: readonly ShardDetails[];
  readonly verbs: readonly Action["verb"][];
  readonly ask: (request: ActionRequest) => void;
};

function stateOf(node: NodeView, shard: ShardView, details: ShardDetails | undefined, at: string): string {
  if (node.failedChecks?.length) {
    return node.note;
  }
  if (node.role === "leader") {
    const since = details?.leading?.term === shard.term ? details.leading.since : undefined;
    return since === undefined ? "leads" : `has led for ${span(Date.parse(at) - Date.parse(since))}`;
  }
  if (node.works && node.lagBytes !== null) {
    return `follows ${shard.leader}, ${node.lagBytes === 0 ? "up to date" : `${bytes(node.lagBytes)} behind`}`;
  }
  return node.note;
}

function nodeCard(node: NodeView, shard: ShardView, props: Props) {
  const details = props.details.find(({ name }) => name === shard.name);
  const sessions = node.works ? details?.sessions[node.id] : undefined;
  const isWell =
    node.role === "suspended" ||
    (node.works && !node.failedChecks?.length && (node.role !== "leader" || shard.writes === "yes"));
  const tone = node.role === "down" || node.role === "unknown" ? "bad" : isWell ? "good" : "warn";
  return h(
    "li",
    { key: node.id, class: `node ${tone} ${node.role}`, "data-node": node.id },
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
          el("h3", `Zone ${zone}`),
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
