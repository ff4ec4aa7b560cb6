/** Who is connected: how full the servers are, the connections of each client, and the single sessions. */
import type { ClientGroup, Session, SessionsResult } from "@quorate/control/insight/live-types.ts";
import { h } from "preact";
import { useState } from "preact/hooks";
import { answered, nothing, useAnswer, type ViewProps } from "./answers.ts";
import { button, el, number, panel, span } from "./parts.ts";
import { applicationOf, originOf, placeOf, signalButtons, stateBadge } from "./signal-dialog.ts";
import { below, type Column, share, statement, table } from "./table.ts";

function gauge(name: string, used: number, max: number) {
  const tone = used >= 0.9 * max ? "bad" : used >= 0.7 * max ? "warn" : "good";
  return el(
    "li",
    el("p.small", name, el("span.muted", ` ${number(used)} of ${number(max)}`)),
    share(used / max, tone),
  );
}

const gauges = ({ nodes, gateways }: SessionsResult) => [
  el(
    "ul.gauges",
    nodes.map(({ node, used, max }) => gauge(`PostgreSQL on ${node}`, used, max)),
  ),
  el(
    "ul.gauges",
    gateways.map(({ gateway, clients, max }) => gauge(`Gateway ${gateway}`, clients, max)),
  ),
];

const stateCounts = (states: ClientGroup["states"]) =>
  el(
    ".buttons",
    Object.entries(states).map(([state, count]) =>
      stateBadge(state as Session["state"], `${number(count)} ${state}`),
    ),
  );

const clientColumns = (show: (client: ClientGroup) => void): Column<ClientGroup>[] => [
  ["Client", "text", (client) => [applicationOf(client), below(originOf(client))]],
  ["Connections", "number", ({ count }) => el("b", number(count))],
  ["On a server", "number", ({ withServer }) => number(withServer)],
  ["States", "text", ({ states }) => stateCounts(states)],
  ["Longest idle", "number", ({ longestIdleMs }) => span(longestIdleMs)],
  ["Usual last query", "main", ({ lastQuery }) => statement(lastQuery)],
  ["Sessions", "actions", (client) => button("Show", () => show(client))],
];

const sessionColumns = (signal: ViewProps["signal"]): Column<Session>[] => [
  ["Client", "text", (session) => [applicationOf(session), below(originOf(session))]],
  [
    "State",
    "text",
    (session) => [stateBadge(session.state), below(`for ${span(session.stateMs)}`, placeOf(session))],
  ],
  ["Transaction", "number", ({ transactionMs }) => (transactionMs === null ? null : span(transactionMs))],
  ["Query", "main", ({ query }) => statement(query)],
  ...(signal
    ? [["Actions", "actions", (session) => signalButtons(session, signal)] satisfies Column<Session>]
    : []),
];

function matching(sessions: readonly Session[], search: string): readonly Session[] {
  const words = search.toLowerCase().split(" ");
  return sessions.filter((session) => {
    const { application, state, query } = session;
    const text = [application, originOf(session), placeOf(session), state, query].join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  });
}

export function Sessions(props: ViewProps) {
  const [search, setSearch] = useState("");
  const show = (client: ClientGroup): void => {
    setSearch(`${client.application} ${originOf(client)}`.trim());
    document.getElementById("search")?.focus();
  };
  return answered(useAnswer(props, "sessions"), (result) => {
    const { total, states, sessions, clients } = result;
    const found = matching(sessions, search);
    const onInput = (event: Event): void => setSearch((event.target as HTMLInputElement).value);
    return [
      panel(
        "Connections by client",
        gauges(result),
        el(
          "p.muted",
          'A client that leaks connections has many idle ones, and its last query points to the code that left them open. The command "quorate session end-all" ends them.',
        ),
        table(clients, clientColumns(show), { pageSize: 8 }) || nothing(result, "No client is connected"),
      ),
      panel(
        "Sessions",
        el(
          ".controls",
          el("label.small", "Search", h("input", { id: "search", type: "search", value: search, onInput })),
          stateCounts(states),
        ),
        total > sessions.length &&
          el(
            "p.muted",
            `Of ${number(total)} sessions, the ${number(sessions.length)} most urgent are listed and searched.`,
          ),
        table(found, sessionColumns(props.signal), { keyOf: ({ id }) => id }) ||
          nothing(result, "No session matches"),
      ),
    ];
  });
}
