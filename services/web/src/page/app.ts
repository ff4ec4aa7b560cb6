/** The page: the login, and then the cluster from top to bottom by urgency. */
import { h, render } from "preact";
import { useCallback, useEffect, useMemo, useState } from "preact/hooks";
import type { Overview } from "../api.ts";
import { Client, tokenIn } from "../client.ts";
import { type Entry, entriesOf } from "../findings.ts";
import { type Verdict, verdictOf } from "../verdict.ts";
import { ActionDialog, type ActionRequest, jobView } from "./action-dialog.ts";
import { type Asked, useAnswer, type ViewProps } from "./answers.ts";
import { Attention } from "./attention.ts";
import { LastHour } from "./history.ts";
import { type Live, paused, useLive } from "./live.ts";
import { backups, growth, orchestrators, workflows } from "./panels.ts";
import { button, counted, el, link, panel, prose, sentence, time } from "./parts.ts";
import { SignalDialog, type SignalRequest } from "./signal-dialog.ts";
import { Timeline } from "./timeline.ts";
import { topology } from "./topology.ts";
import { navigation, severityTones, useView } from "./views.ts";

const storageKey = "quorate.login";
const marks = { good: "✓", warn: "!", bad: "✕", unsure: "?" };

const brand = () => el(".brand", h("img", { src: "/web/page/icon.svg", alt: "" }), "Quorate");

/** A link's token leaves the address bar at once. */
function currentToken(): string | null {
  const given = tokenIn(location.hash);
  if (given !== undefined) {
    localStorage.setItem(storageKey, given);
    history.replaceState(null, "", "/");
  }
  return localStorage.getItem(storageKey);
}

function loginForm(problem: string, refuse: (why: string) => void) {
  const onSubmit = (event: Event): void => {
    event.preventDefault();
    const token = tokenIn(String(new FormData(event.target as HTMLFormElement).get("link")));
    if (token === undefined) {
      refuse("That is no login link. Paste the whole line.");
    } else {
      location.replace(`#login=${token}`);
    }
  };
  return el(
    "main.login",
    h(
      "form",
      { class: "panel", onSubmit },
      brand(),
      el("h1", "Log in"),
      el("p.muted", prose('"quorate web login NAME" prints a link. Open it, or paste it here.')),
      problem && h("p", { class: "note bad", role: "alert" }, sentence(problem)),
      el(
        "label",
        "Link or token",
        h("input", { name: "link", type: "password", required: true, autocomplete: "current-password" }),
      ),
      el("button.primary", "Log in"),
    ),
  );
}

function headline({ overview, lost }: Live): Verdict {
  if (lost !== undefined) {
    return { tone: "unsure", title: lost === paused ? "Paused" : "This picture is not live", text: lost };
  }
  return overview === undefined
    ? { tone: "unsure", title: "Asking the nodes", text: "This takes a moment." }
    : verdictOf(overview.shards);
}

/**
 * A gateway's pool can be used up while the nodes work, for example by transactions that nobody ends. The doctor finds
 * out whether clients have waited for long. Its answer may be old, so the quicker question says whether they still do.
 */
function useStarvedClients(props: ViewProps, { answer }: Asked<"doctor">, isTakingWrites: boolean): number {
  const haveWaited = answer?.findings.some(({ check }) => check === "pool" || check === "locks");
  return useAnswer(props, "locks", isTakingWrites && haveWaited ? {} : null).answer?.waitingForPool ?? 0;
}

const starvedVerdict = (count: number): Verdict => ({
  tone: "bad",
  title: "Clients are waiting",
  text: `The nodes work, but other sessions hold all connections of a pool, with ${counted(count, "client")} in its queue.`,
});

/** The headline is about writes. While those work, it must not suggest that everything else does, such as the backups. */
function otherTrouble(entries: readonly Entry[]) {
  const [first, ...others] = entries.filter(({ severity }) => severity !== "notice");
  const text = others.length === 0 ? "1 finding needs" : `${others.length + 1} findings need`;
  return first && el("p", el(`span.badge.${severityTones[first.severity]}`, `${text} attention`));
}

function elsewhere({ places }: Overview, token: string) {
  const others = places.filter(({ url }) => url !== `${location.origin}/`);
  return el(
    ".more",
    el(
      ".buttons",
      others.map(({ id, url }) =>
        button(`Look at ${id}`, () => location.assign(`${url}#login=${token}`), { title: url }),
      ),
    ),
  );
}

const staleNote = (overview: Overview | undefined) =>
  el(
    ".more",
    el(
      "p",
      overview && ["Below is how it was at ", time(overview.at), ". "],
      prose('The cluster may be fine. The page keeps trying, and "quorate doctor" asks the nodes directly.'),
    ),
  );

type OverviewProps = ViewProps & {
  readonly doctor: Asked<"doctor">;
  readonly entries: readonly Entry[];
  readonly ask: (request: ActionRequest) => void;
};

function overviewOf(live: Live, overview: Overview, { doctor, entries, ask, ...props }: OverviewProps) {
  const { session, details = [], stories, jobs = [], lost } = live;
  const running = jobs.find(({ state }) => state === "running");
  return [
    topology({
      overview,
      details,
      verbs: lost === undefined ? (session?.verbs ?? []) : [],
      ask,
    }),
    running && panel("Under way", jobView(running)),
    h(Attention, { asked: doctor, entries, isCalm: headline(live).tone === "good" }),
    h(LastHour, props),
    el(
      ".columns",
      h(Timeline, { stories, hasShards: overview.shards.length > 1 }),
      el(
        ".stack",
        growth(details),
        backups(overview),
        workflows(details),
        orchestrators(details),
        jobs.length > 0 &&
          panel(
            "Recent actions",
            jobs.map((job) =>
              h("details", { key: job.id }, el("summary", `${job.command}: ${job.state}`), jobView(job)),
            ),
          ),
      ),
    ),
  ];
}

function Cluster({ token, logOut }: { token: string; logOut: (why: string) => void }) {
  const client = useMemo(() => new Client("", token), [token]);
  const live = useLive(client, logOut);
  const [request, setRequest] = useState<ActionRequest>();
  const [signalRequest, setSignalRequest] = useState<SignalRequest>();
  const [signals, setSignals] = useState(0);
  const view = useView();
  const { session, overview, lost } = live;
  const ofNodes = headline(live);
  const props: ViewProps = {
    client,
    epoch: `${signals} ${ofNodes.title}`,
    signal: session?.role === "operate" && lost === undefined ? setSignalRequest : undefined,
  };
  const doctor = useAnswer(props, "doctor", overview === undefined ? null : {});
  const entries = entriesOf(overview?.shards ?? [], live.details ?? [], doctor.answer?.findings ?? []);
  const isStuck = lost === undefined && overview?.shards.some(({ writes }) => writes === "stuck");
  const isTakingWrites = lost === undefined && overview?.shards.every(({ writes }) => writes === "yes");
  const starved = useStarvedClients(props, doctor, isTakingWrites === true);
  const { tone, title, text } = starved > 0 && ofNodes.tone !== "bad" ? starvedVerdict(starved) : ofNodes;
  useEffect(() => {
    document.title = `${title} · Quorate`;
    return () => {
      document.title = "Quorate";
    };
  }, [title]);
  const closeSignal = (): void => {
    setSignalRequest(undefined);
    setSignals(signals + 1);
  };
  return el(
    ".page",
    el(
      "header",
      brand(),
      session && el("span.muted.small", `${session.name} may ${session.role} · seen from ${session.server}`),
      button("Log out", () => logOut("")),
    ),
    el(
      "main",
      el(
        `.verdict.${tone}`,
        h("span", { class: "mark", "aria-hidden": true }, marks[tone]),
        h(
          "div",
          { role: "status" },
          el("h1", title),
          el("p", sentence(text)),
          tone === "good" && otherTrouble(entries),
        ),
        lost !== undefined && staleNote(overview),
        isStuck && el("p.more", link("locks", "See who blocks whom")),
        starved > 0 && el("p.more", link("sessions", "See who holds the connections")),
        tone === "unsure" && overview && elsewhere(overview, token),
      ),
      navigation(view, entries),
      overview &&
        el(
          lost === undefined ? ".stack" : ".stack.stale",
          view === undefined
            ? overviewOf(live, overview, { ...props, doctor, entries, ask: setRequest })
            : h(view.component, { key: view.name, ...props }),
        ),
      signalRequest && h(SignalDialog, { client, request: signalRequest, close: closeSignal }),
      request && h(ActionDialog, { client, request, live, close: () => setRequest(undefined) }),
    ),
  );
}

function App() {
  const [token, setToken] = useState(currentToken);
  const [problem, setProblem] = useState("");
  const logOut = useCallback((why: string): void => {
    localStorage.removeItem(storageKey);
    setProblem(why);
    setToken(null);
  }, []);
  useEffect(() => {
    for (const event of ["hashchange", "storage"]) {
      addEventListener(event, () => setToken(currentToken()));
    }
  }, []);
  return token === null ? loginForm(problem, setProblem) : h(Cluster, { key: token, token, logOut });
}

render(h(App, null), document.getElementById("app") ?? document.body);
