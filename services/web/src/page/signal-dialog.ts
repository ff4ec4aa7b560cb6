/** Cancels a query or ends a session, after showing whose it is. The list behind the dialog may move meanwhile. */
import type { Session } from "@quorate/control/insight/live-types.ts";
import { h } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, type Client } from "../client.ts";
import type { Signal } from "../insight.ts";
import { button, el, sentence, span } from "./parts.ts";
import { below, statement } from "./table.ts";

export type SignalRequest = { readonly signal: Signal; readonly session: Session };

const texts = {
  cancel: {
    title: "Cancel query",
    effect:
      "Its statement fails with an error. The client stays connected, and must roll back its transaction.",
    done: "The query was cancelled.",
  },
  end: {
    title: "End session",
    effect: "Its connection is closed, and its open transaction is rolled back. That releases its locks.",
    done: "The session was ended.",
  },
};

const tones: Readonly<Record<Session["state"], string>> = {
  blocked: "bad",
  "waiting for pool": "bad",
  "idle in transaction": "warn",
  prepared: "warn",
  active: "good",
  idle: "unsure",
};

export const stateBadge = (state: Session["state"], text: string = state) =>
  el(`span.badge.${tones[state]}`, text);

export const applicationOf = ({ application }: Pick<Session, "application">) =>
  el("b", application || "unnamed application");

export const originOf = ({
  user,
  database,
  address,
}: Pick<Session, "user" | "database" | "address">): string =>
  [user && `${user}@${database}`, address && `from ${address}`].filter(Boolean).join(" ");

export const placeOf = ({ gateway, backends }: Session): string =>
  backends.map(({ node, pid }) => (pid === null ? node : `${node} pid ${pid}`)).join(", ") ||
  `gateway ${gateway}`;

export const sessionView = (session: Session) =>
  el(
    ".item",
    el(
      ".row",
      applicationOf(session),
      stateBadge(session.state, `${session.state} for ${span(session.stateMs)}`),
    ),
    below(
      originOf(session),
      placeOf(session),
      session.transactionMs !== null && `transaction open for ${span(session.transactionMs)}`,
    ),
    statement(session.query),
  );

/** An idle session has no query to cancel, and neither a prepared transaction nor the replay of WAL has a client. */
export function signalButtons(session: Session, ask: ((request: SignalRequest) => void) | undefined) {
  if (ask === undefined || session.database === null || session.kind === "prepared") {
    return null;
  }
  const signals: Signal[] = session.state.startsWith("idle") ? ["end"] : ["cancel", "end"];
  return el(
    ".buttons",
    signals.map((signal) =>
      button(texts[signal].title, () => ask({ signal, session }), { key: signal, "aria-haspopup": "dialog" }),
    ),
  );
}

type Props = { readonly client: Client; readonly request: SignalRequest; readonly close: () => void };
type Stage = { readonly is: "asking" | "waiting" | "done" } | { readonly is: "failed"; readonly why: string };

export function SignalDialog({ client, request: { signal, session }, close }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [stage, setStage] = useState<Stage>({ is: "asking" });
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const { title, effect, done } = texts[signal];
  const send = (): void => {
    setStage({ is: "waiting" });
    client.signal(signal, session.target).then(
      () => setStage({ is: "done" }),
      (error) =>
        setStage({
          is: "failed",
          why:
            error instanceof ApiError
              ? error.message
              : "The server didn't answer. See whether the session is still there.",
        }),
    );
  };
  return h(
    "dialog",
    { ref: dialog, onClose: close, "aria-labelledby": "signal" },
    el(
      ".stack",
      h("h2", { id: "signal" }, title),
      sessionView(session),
      el("p", effect),
      el("p.muted.small", "The same as ", el("code", `quorate session ${signal} ${session.target}`)),
      stage.is === "done" && h("p", { class: "note good", role: "status" }, done),
      stage.is === "failed" && h("p", { class: "note bad", role: "alert" }, sentence(stage.why)),
      el(
        ".buttons.end",
        button("Close", () => dialog.current?.close()),
        stage.is !== "done" &&
          button("Carry it out", send, { class: "primary", disabled: stage.is === "waiting" }),
      ),
    ),
  );
}
