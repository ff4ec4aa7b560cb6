/** The views beside the overview. The address names the one that is open, so reloading and going back work. */
import { type FunctionComponent, h } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Entry } from "../findings.ts";
import type { Question } from "../insight.ts";
import type { ViewProps } from "./answers.ts";
import { History } from "./history.ts";
import { Locks } from "./locks.ts";
import { Queries, Tenants } from "./queries.ts";
import { Sessions } from "./sessions.ts";
import { Indexes, Tables, Vacuum } from "./storage.ts";

export type View = {
  readonly name: Question;
  readonly title: string;
  readonly component: FunctionComponent<ViewProps>;
};

export const views: readonly View[] = [
  { name: "history", title: "History", component: History },
  { name: "locks", title: "Locks", component: Locks },
  { name: "sessions", title: "Sessions", component: Sessions },
  { name: "queries", title: "Queries", component: Queries },
  { name: "tenants", title: "Tenants", component: Tenants },
  { name: "tables", title: "Tables", component: Tables },
  { name: "indexes", title: "Indexes", component: Indexes },
  { name: "vacuum", title: "Vacuum", component: Vacuum },
];

/** Undefined stands for the overview. */
export function useView(): View | undefined {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const follow = (): void => setHash(location.hash);
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return views.find(({ name }) => hash === `#${name}`);
}

export const severityTones = { critical: "bad", warning: "warn", notice: "unsure" };

/** The view that shows the result of the finding's command. */
export const viewOf = ({ command }: Entry): View | undefined =>
  views.find(({ name }) => command.split(" ")[1] === name);

/**
 * Each view has the number of its findings, and the overview that of all but the notices. The number has the colour of
 * the most urgent finding, which comes first.
 */
export const navigation = (current: View | undefined, entries: readonly Entry[]) =>
  h(
    "nav",
    { "aria-label": "Views" },
    [{ name: "overview", title: "Overview" }, ...views].map(({ name, title }) => {
      const own = entries.filter((entry) =>
        name === "overview" ? entry.severity !== "notice" : viewOf(entry)?.name === name,
      );
      return h(
        "a",
        { href: `#${name}`, "aria-current": name === (current?.name ?? "overview") ? "page" : undefined },
        title,
        own[0] &&
          h("span", { class: `badge ${severityTones[own[0].severity]}`, title: own[0].title }, own.length),
      );
    }),
  );
