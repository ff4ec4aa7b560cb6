/** The time line. A leader change is a story: why, what was seen, and what was done. */
import { h } from "preact";
import { useState } from "preact/hooks";
import type { Story } from "../api.ts";
import { button, el, panel, prose, sentence, time, took } from "./parts.ts";

const pageSize = 6;
const names = { failover: "Failover", switchover: "Switchover", wake: "Wake", election: "Election" };
const tones = { failover: "warn", switchover: "good", wake: "good", election: "unsure", other: "unsure" };

function chart({ steps }: Story) {
  const totalMs = Math.max(1, ...steps.map(({ afterMs, durationMs }) => afterMs + durationMs));
  const share = (ms: number): string => `${(98 * ms) / totalMs}%`;
  return el(
    "ol.steps",
    steps.map(({ afterMs, durationMs, ok, text }) =>
      el(
        ok ? "li.good" : "li.warn",
        el(
          ".row",
          el("span", ok ? "" : "Failed: ", text),
          el("span.muted.end", `after ${took(afterMs + durationMs)}`),
        ),
        el(".track", h("div", { style: { marginLeft: share(afterMs), width: share(durationMs) } })),
      ),
    ),
  );
}

function entry(story: Story, hasShards: boolean, isOpen: boolean) {
  const { id, kind, ok, title, reason, by, seen } = story;
  const tone = ok ? tones[kind] : "bad";
  return h(
    "li",
    { key: `${story.shard} ${id}`, class: tone },
    el("p.muted.small", time(story.at), hasShards && ` · ${story.shard}`, ` · by ${by}`),
    h(
      "details",
      { open: isOpen },
      el(
        "summary",
        kind === "other" ? prose(title) : el("b", `${names[kind]}: ${title}`),
        !ok && [" ", el("span.badge", "failed")],
      ),
      el(
        ".story",
        el("h3", "Why"),
        el("p", sentence(reason)),
        seen.length > 0 && [
          el("h3", `What ${by} saw`),
          el(
            "ul.seen",
            seen.map(({ node, well, text }) =>
              el(well ? "li.note.unsure" : "li.note.bad", el("b", node), ` ${text}`),
            ),
          ),
        ],
        story.steps.length > 0 && [el("h3", "What followed the decision"), chart(story)],
      ),
    ),
  );
}

export function Timeline({
  stories,
  hasShards,
}: {
  stories: readonly Story[] | undefined;
  hasShards: boolean;
}) {
  const [count, setCount] = useState(pageSize);
  const [onlyChanges, setOnlyChanges] = useState(false);
  const changes = stories?.filter(({ kind }) => kind !== "other") ?? [];
  const shown = onlyChanges ? changes : (stories ?? []);
  return panel(
    "What happened",
    el(
      "label.check.small",
      h("input", { type: "checkbox", checked: onlyChanges, onChange: () => setOnlyChanges(!onlyChanges) }),
      "Only leader changes",
    ),
    shown.length === 0 && el("p.muted", stories === undefined ? "Asking the nodes." : "Nothing lately."),
    el(
      "ol.timeline",
      shown
        .filter((story, at) => at < count || story === changes[0])
        .map((story) => entry(story, hasShards, story === changes[0])),
    ),
    shown.length > count &&
      el(
        ".buttons",
        button("Show earlier", () => setCount(count + 3 * pageSize)),
      ),
  );
}
