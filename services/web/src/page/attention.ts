/** What needs attention: the findings of `quorate doctor`, each with the way to the view that shows more. */
import type { Gap } from "@quorate/control/insight/live-types.ts";
import type { Entry } from "../findings.ts";
import { type Asked, answered } from "./answers.ts";
import { el, link, panel, prose, visible } from "./parts.ts";
import { useFirst } from "./table.ts";
import { severityTones, viewOf } from "./views.ts";

/** A notice shows only its title until it is opened, so that it doesn't push anything urgent off the screen. */
function entryView(entry: Entry) {
  const { severity, title, lines, statement, shard, remedy } = entry;
  const view = viewOf(entry);
  const head = el("b", shard && `${shard}: `, prose(title));
  const body = [
    ...lines.map((line) => el("p", prose(line))),
    statement && el("pre", visible(statement)),
    (remedy || view) &&
      el(
        "p.row",
        view && link(view.name, `See ${view.title.toLowerCase()}`),
        remedy && el("code", visible(remedy)),
      ),
  ].filter(Boolean);
  return el(
    `li.finding.${severityTones[severity]}`,
    el("span.badge", severity),
    severity === "notice" && body.length > 0
      ? el("details", el("summary", head), el(".item.small", body))
      : el(".item", el("p", head), body.length > 0 && el(".item.small", body)),
  );
}

/** A node that is down has its own finding, so this only says what the checks have left out. */
const gapsView = (gaps: readonly Gap[]) =>
  el(
    "details.small",
    el(
      "summary",
      `This is incomplete: ${gaps.map(({ kind, name }) => `${kind} ${name}`).join(", ")} couldn't be examined`,
    ),
    gaps.map(({ name, reason }) => el("p.muted", `${name}: ${reason}`)),
  );

type Props = {
  readonly asked: Asked<"doctor">;
  /** Those from the stream are there even if the doctor doesn't answer. */
  readonly entries: readonly Entry[];
  readonly isCalm: boolean;
};

export function Attention({ asked, entries, isCalm }: Props) {
  const [shown, more] = useFirst(entries, 10);
  const gaps = asked.answer?.gaps ?? [];
  const withoutGaps = { ...asked, answer: asked.answer && { ...asked.answer, gaps: [] } };
  const nothing = isCalm ? "Nothing needs attention." : "The checks have found nothing else.";
  return panel(
    "What needs attention",
    entries.length > 0 && [el("ul.findings", shown.map(entryView)), more],
    answered(withoutGaps, () =>
      gaps.length > 0 ? gapsView(gaps) : entries.length === 0 && el("p.muted", nothing),
    ),
    el("p.muted.small", prose('In a terminal, "quorate doctor" lists the same.')),
  );
}
