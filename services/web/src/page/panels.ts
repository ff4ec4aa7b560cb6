/** Workflows, backups, and what the orchestrators think. */
import { h } from "preact";
import type { Overview, ShardDetails, ShardView, WorkflowView } from "../api.ts";
import { counted, el, panel, prose, span, time } from "./parts.ts";

function workflow({ name, kind, state, percent, progress, hasProblem, lines }: WorkflowView) {
  return h(
    "div",
    { key: name, class: `item ${hasProblem ? "bad" : "good"}` },
    el(
      ".row",
      el("b", name),
      el("span.muted.small", kind),
      el("span.badge.end", hasProblem ? `${state}, has a problem` : state),
    ),
    percent !== null && h("progress", { max: 100, value: percent, "aria-label": `Copy of ${name}` }),
    el("p.small", progress),
    lines.length > 0 && el("details.small", el("summary", "Details"), el("pre", lines.join("\n"))),
  );
}

export function workflows([home]: readonly ShardDetails[]) {
  const all = home?.workflows;
  return panel(
    "Workflows",
    all?.length
      ? all.map(workflow)
      : el("p.muted", all ? "No data is being moved." : "Not known until the leader answers."),
  );
}

export function growth([home]: readonly ShardDetails[]) {
  const report = home?.growth;
  return (
    report &&
    panel(
      "Automatic growth",
      el(report.state === "attention" ? "p.note.warn" : "p", prose(`Now: ${report.text}`)),
    )
  );
}

function backupOf({ backup, policy }: ShardView, now: string) {
  if (backup === null) {
    return el("p.muted", policy === null ? "Not known until a node answers." : "No backups are made.");
  }
  const { restorableFrom: from, restorableTo: to, lastAt, count, lines, problems } = backup;
  const age = (at: string): string => span(Date.parse(now) - Date.parse(at));
  return [
    from === null
      ? el("p", "Nothing can be restored yet.")
      : [
          el("p", "You can restore ", el("b", `${age(from)} back`), "."),
          el(problems.length > 0 ? ".track.warn" : ".track.good", el("div")),
          el(".row.muted.small", time(from), el("span.end", to === null ? "end not known yet" : time(to))),
        ],
    el(
      "details.small",
      el("summary", counted(count, "backup"), lastAt !== null && `, the newest ${age(lastAt)} ago`),
      el("pre", lines.join("\n")),
    ),
  ];
}

export function backups({ shards, at }: Overview) {
  const many = shards.length > 1;
  return panel(
    "Backups",
    shards.map((shard) => el(".item", many && el("h3", shard.name), backupOf(shard, at))),
    many &&
      el(
        "p.muted.small",
        prose('"quorate backup list" shows the points to which all shards can be restored together.'),
      ),
  );
}

/** Those that agree share a line. */
function opinionsOf({ opinions }: ShardDetails) {
  const groups = Map.groupBy(opinions, ({ answers, decisions }) =>
    answers ? decisions.map(({ reason }) => reason).join("; ") || "has decided nothing yet" : "no answer",
  );
  return [...groups].map(([text, those]) =>
    el("p", el("b", those.map(({ orchestrator }) => orchestrator).join(", ")), ": ", prose(text)),
  );
}

/** Their reasons repeat the findings, so they are shown only on request. */
export function orchestrators(details: readonly ShardDetails[]) {
  return (
    details.length > 0 &&
    el(
      "details.panel",
      el("summary", el("h2", "What the orchestrators think")),
      details.map((shard) =>
        el(
          ".item",
          opinionsOf(shard),
          el("p.muted.small", details.length > 1 && `${shard.name} · `, "as of ", time(shard.at)),
        ),
      ),
    )
  );
}
