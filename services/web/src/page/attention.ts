/** What needs attention: the findings of `quorate doctor`, each with the way to the view that shows more. */
import type { Finding } from "@quorate/control/internal/live-types.ts";
import { type Asked, answered } from "./answers.ts";
import { el, link, panel, prose } from "./parts.ts";
import { useFirst } from "./table.ts";
import { severityTones, viewOf } from "./views.ts";

/** A summary may begin with a client's name, so its case stays as it is. */
function findingView(finding: Finding) {
  const { severity, summary, cause, command } = finding;
  const view = viewOf(finding);
  return el(
    `li.finding.${severityTones[severity]}`,
    el("span.badge", severity),
    el(
      "div",
      el(
        "p",
        prose(summary),
        " ",
        view
          ? link(view.name, `See ${view.title.toLowerCase()}`)
          : command !== "quorate status" && el("code", command),
      ),
      cause && el("p.muted.small", prose(cause)),
    ),
  );
}

type Props = {
  readonly asked: Asked<"doctor">;
  /** These come with the stream, so they are there even if the doctor doesn't answer. */
  readonly warnings: readonly string[];
  readonly isCalm: boolean;
};

export function Attention({ asked, warnings, isCalm }: Props) {
  const findings = asked.answer?.findings ?? [];
  const [shown, more] = useFirst(findings, 10);
  // The figures in a warning change between two answers, but the names of nodes don't.
  const wordsOf = (text: string): string => text.trim().replace(/\b\d[\d,.]*/g, "");
  const found = findings.map(({ summary, cause }) => wordsOf(`${summary} ${cause}`));
  const others = warnings.filter((line) => !found.some((text) => text.includes(wordsOf(line))));
  // The findings include the gaps.
  const withoutGaps = { ...asked, answer: asked.answer && { ...asked.answer, gaps: [] } };
  const draw = () =>
    findings.length > 0
      ? [el("ul.item", shown.map(findingView)), more]
      : el(
          "p.muted",
          isCalm && others.length === 0 ? "Nothing needs attention." : "The checks have found nothing else.",
        );
  return panel(
    "What needs attention",
    others.length > 0 &&
      el(
        ".note.warn",
        others.map((line) => el("p", prose(line))),
      ),
    answered(withoutGaps, draw),
  );
}
