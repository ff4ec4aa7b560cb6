/** An action in three stages: choose, read the preview, watch it happen. */
import { h } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Action, Job, Preview, Session, ShardView } from "../api.ts";
import { ApiError, type Client } from "../client.ts";
import type { Live } from "./live.ts";
import { button, el, prose, sentence, time } from "./parts.ts";

export type ActionRequest = { readonly verb: Action["verb"]; readonly shard: ShardView };

export const titles = {
  switchover: "Switch over",
  restart: "Restart",
  start: "Start a node",
  add: "Add a node",
  remove: "Remove a node",
  policy: "Change policy",
};

type Stage =
  | { readonly is: "choosing"; readonly problem?: string }
  | { readonly is: "waiting"; readonly text: string }
  | { readonly is: "previewed"; readonly action: Action; readonly preview: Preview }
  | { readonly is: "begun"; readonly job: Job };

function fields({ verb, shard }: ActionRequest, policies: Session["policies"]) {
  if (verb === "add") {
    const [zone] =
      [...Map.groupBy(shard.nodes, (node) => node.zone)].sort(([, a], [, b]) => a.length - b.length)[0] ?? [];
    return el(
      "label",
      "Zone",
      h("input", { name: "zone", required: true, defaultValue: zone, autocapitalize: "off" }),
    );
  }
  if (verb === "policy") {
    return [
      el(
        "label",
        "Policy",
        h("input", {
          name: "policy",
          required: true,
          list: "policies",
          placeholder: "like any-n:n=2",
          autocapitalize: "off",
        }),
      ),
      h(
        "datalist",
        { id: "policies" },
        policies.map(({ name }) => h("option", { value: name })),
      ),
      el(
        "details.small",
        el("summary", "Which are there?"),
        policies.map(({ name, summary }) => el("p", el("b", name), `: ${summary}`)),
      ),
    ];
  }
  const nodes = shard.nodes.filter((node) =>
    verb === "switchover" ? node.mayLead && node.id !== shard.leader : verb !== "start" || node.stopped,
  );
  if (nodes.length === 0) {
    return el("p", "No other node may lead.");
  }
  return el(
    "label",
    verb === "switchover" ? "New leader" : "Node",
    h(
      "select",
      { name: "node", required: verb === "remove" },
      verb === "restart" && h("option", { value: "" }, "All, one after the other"),
      verb === "remove" && h("option", { value: "" }, "Choose one"),
      nodes.map(({ id, role, zone }) => h("option", { value: id }, `${id} (${role}, zone ${zone})`)),
    ),
  );
}

export function jobView({ command, state, by, startedAt, step, lines }: Job) {
  return el(
    `.item.${{ running: "warn", done: "good", failed: "bad" }[state]}`,
    el(".row", el("code", command), h("span", { class: "badge end", role: "status" }, state)),
    el("p.muted.small", `asked by ${by}, `, time(startedAt), step ? `; ${step}` : ""),
    lines.length > 0 &&
      h(
        "pre",
        { role: "log" },
        lines.map((line) => `${line}\n`),
      ),
  );
}

function previewView({ steps, warnings, command }: Preview) {
  return [
    el("h3", "What will happen"),
    steps.length === 0
      ? el("p", "Nothing: it is so already.")
      : el(
          "ol.plan",
          steps.map((step) => el("li", sentence(step))),
        ),
    warnings.map((warning) => el("p.note.warn", sentence(warning))),
    el("p.muted.small", "The same as ", el("code", command)),
  ];
}

/** A server that has started again knows only the cluster's jobs, so the last word about this one is kept. */
function Progress({ begun, live }: { begun: Job; live: Live }) {
  const last = useRef(begun);
  const told = live.jobs?.find(({ id }) => id === begun.id);
  last.current = told ?? last.current;
  const isLost = live.lost !== undefined || (told === undefined && last.current !== begun);
  return el(
    ".item",
    jobView(last.current),
    last.current.state === "running" &&
      (isLost
        ? el(
            "p.note.warn",
            prose(
              'Contact is lost, but the action may go on. Look at another node\'s page, or run "quorate events".',
            ),
          )
        : el("p.muted.small", "It goes on if you close this page.")),
  );
}

type Props = {
  readonly client: Client;
  readonly request: ActionRequest;
  readonly live: Live;
  readonly close: () => void;
};

export function ActionDialog({ client, request, live, close }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  const outcome = useRef<HTMLDivElement>(null);
  const [stage, setStage] = useState<Stage>({ is: "choosing" });
  // The checkbox appears when a preview has asked for that option, and then stays.
  const needsConsent = useRef(false);
  needsConsent.current ||= stage.is === "choosing" && stage.problem?.includes("--accept-loss") === true;
  useLayoutEffect(() => dialog.current?.showModal(), []);
  // The text gets the focus, and never the button that acts: a second Enter must change nothing.
  useLayoutEffect(() => {
    if (stage.is !== "choosing") {
      outcome.current?.focus();
    }
  }, [stage.is]);
  const wait = (text: string, next: Promise<Stage>, ifLost: string): void => {
    setStage({ is: "waiting", text });
    next.then(setStage, (error) =>
      setStage({
        is: "choosing",
        problem:
          error instanceof ApiError && error.code !== "web_unavailable"
            ? error.message
            : `The server didn't answer. ${ifLost}`,
      }),
    );
  };
  const onSubmit = (event: Event): void => {
    event.preventDefault();
    const chosen = [...new FormData(event.target as HTMLFormElement)].filter(([, value]) => value !== "");
    const action = { verb: request.verb, shard: request.shard.name, ...Object.fromEntries(chosen) } as Action;
    wait(
      "Planning. Nothing is changed yet.",
      client.preview(action).then((preview) => ({ is: "previewed", action, preview })),
      "Nothing was changed.",
    );
  };
  const run = (action: Action, preview: Preview): void =>
    wait(
      "Checking that the preview still holds.",
      client.run(action, preview).then((job) => ({ is: "begun", job })),
      'The action may have begun: see "quorate events".',
    );
  const isFixed = stage.is === "waiting" || stage.is === "begun";
  return h(
    "dialog",
    { ref: dialog, onClose: close, "aria-labelledby": "action" },
    h(
      "form",
      { onSubmit, onInput: () => setStage({ is: "choosing" }) },
      h("h2", { id: "action" }, `${titles[request.verb]} · ${request.shard.name}`),
      h(
        "fieldset",
        { class: "item", disabled: isFixed },
        fields(request, live.session?.policies ?? []),
        needsConsent.current &&
          el("label", h("input", { type: "checkbox", name: "acceptLoss" }), "Accept the loss"),
      ),
      h(
        "div",
        { class: "item", ref: outcome, tabIndex: -1, "aria-live": "polite" },
        stage.is === "choosing" &&
          stage.problem &&
          h("p", { class: "note bad", role: "alert" }, sentence(stage.problem)),
        stage.is === "waiting" && el("p.muted", stage.text),
        stage.is === "previewed" && previewView(stage.preview),
        stage.is === "begun" && h(Progress, { begun: stage.job, live }),
      ),
      el(
        ".buttons.end",
        button(isFixed ? "Close" : "Cancel", () => dialog.current?.close()),
        stage.is === "choosing" && el("button.primary", "Preview"),
        stage.is === "previewed" &&
          button("Carry it out", () => run(stage.action, stage.preview), {
            class: "primary",
            disabled: live.lost !== undefined,
          }),
      ),
    ),
  );
}
