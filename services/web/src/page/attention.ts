/** What needs attention: the findings of `quorate doctor`, each with the way to the view that shows more. */
import type { Finding } from "@quorate/control/internal/live-types.ts";
import { answered, useAnswer, type ViewProps } from "./answers.ts";
import { el, link, panel, prose, sentence } from "./parts.ts";
import { useFirst } from "./table.ts";
import { views } from "./views.ts";

const tones = { critical: "bad", warning: "warn", notice: "unsure" };

function findingView({ severity, summary, cause, command }: Finding) {
  const view = views.find(({ name }) => command.split(" ")[1] === name);
  return el(
    `li.finding.${tones[severity]}`,
    el("span.badge", severity),
    el(
      ".item",
      el("p", sentence(summary)),
      cause && el("p.muted.small", sentence(cause)),
      el(".row.small", view && link(view.name, `See ${view.title.toLowerCase()}`), el("code", command)),
    ),
  );
}

/** `warnings` come with the stream, so they are there even if the doctor doesn't answer. */
export function Attention(props: ViewProps & { warnings: readonly string[]; isCalm: boolean }) {
  const asked = useAnswer(props, "doctor");
  const findings = asked.answer?.findings ?? [];
  const [shown, more] = useFirst(findings, 6);
  const isNew = (line: string): boolean => !findings.some(({ summary, cause }) => `${summary} ${cause}`.includes(line.trim()));
  const warnings = props.warnings.filter(isNew);
  // The findings include the gaps.
  const withoutGaps = { ...asked, answer: asked.answer && { ...asked.answer, gaps: [] } };
  const draw = () =>
    findings.length > 0
      ? [el("ul.stack", shown.map(findingView)), more]
      : el(
          "p.muted",
          props.isCalm && warnings.length === 0
            ? "Nothing needs attention."
            : "The checks have found nothing else.",
        );
  return panel(
    "What needs attention",
    warnings.length > 0 &&
      el(
        ".note.warn",
        warnings.map((line) => el("p", prose(line))),
      ),
    answered(withoutGaps, draw),
  );
}
