/** Pure: one list of what needs attention, from what the nodes say every second and what the doctor has last found. */
import type { Finding } from "@quorate/control/insight/live-types.ts";
import type { ShardDetails, ShardView } from "./api.ts";

export type Entry = Omit<Finding, "summary" | "cause"> & {
  readonly title: string;
  readonly lines: readonly string[];
  /** The SQL with which the last line ended. */
  readonly statement?: string;
  /** Only if there are several. */
  readonly shard?: string;
};

/** The stream has newer findings of these checks than the doctor. The doctor's gaps are shown apart from the list. */
const inStream = ["clients", "leader", "writers", "status", "node", "incomplete"];
/** What clients experience comes before its causes inside the database. */
const leading = ["clients", "leader"];
const severities: readonly Finding["severity"][] = ["critical", "warning", "notice"];

const heading = /^[A-Z]{2,}(?: [A-Z]{2,})*\b/;
const sentenceEnd = /(?<=\.) (?=[A-Z"])/;
const lowered = (capitals: string): string =>
  capitals.replace(/\b(?!WAL\b)[A-Z]+/g, (word) => word.toLowerCase());
const capitalized = (text: string): string =>
  text.replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase());

/** The command line stresses words with capitals, where the page has colours and titles. */
export const withoutCapitals = (text: string): string =>
  text
    .replace(heading, lowered)
    .replace(/(?<=, (?:so )?)[A-Z]{2,}(?: [A-Z]{2,})+(?=[:.,]|$)|(?<=, )FAILS\b/g, lowered);

function cut(text: string, at: RegExp): [title: string, rest: string] {
  const { index = text.length, 0: separator = "" } = at.exec(text) ?? {};
  return [text.slice(0, index), text.slice(index + separator.length)];
}

/** A finding of the nodes begins with a heading in capitals, or with a sentence that can serve as its title. */
function titleEnd({ check, summary }: Pick<Finding, "check" | "summary">): RegExp {
  if (heading.test(summary)) {
    return /: |(?<=\.) (?=[A-Z"])/;
  }
  // The first colon follows the node's name, and the second one introduces pgBackRest's own message.
  return check === "backup" ? /(?<=: .*): |(?<=\.) (?=[A-Z"])/ : sentenceEnd;
}

function ofNodes({ summary, cause, ...finding }: Finding): Entry {
  const [title, rest] = cut(withoutCapitals(summary), titleEnd({ ...finding, summary }));
  const lines = [rest, ...(cause?.split("\n") ?? []).map(withoutCapitals)].filter(Boolean).map(capitalized);
  return { ...finding, title: heading.test(summary) ? title.replace(/^./, summary.charAt(0)) : title, lines };
}

/** A query for the reader to run is recognized by its syntax, so that it can be shown as code. */
function withStatement(entry: Entry): Entry {
  const [last, statement] = cut(entry.lines.at(-1) ?? "", /(?<=:) (?=SELECT .*;$)/);
  return statement === "" ? entry : { ...entry, lines: entry.lines.with(-1, last), statement };
}

/** These may begin with a client's name and end with its query, so their text stays as it is. */
const ofDoctor = ({ summary, cause, ...finding }: Finding): Entry => ({
  ...finding,
  title: summary,
  lines: cause === null ? [] : [cause],
});

export function entriesOf(
  shards: readonly ShardView[],
  details: readonly ShardDetails[],
  doctor: readonly Finding[],
): Entry[] {
  const streamed = shards.flatMap(({ name, writes, findings = [] }) =>
    [...findings, ...(details.find((each) => each.name === name)?.findings ?? [])]
      // Without a cause, this one would only repeat the headline.
      .filter(({ check, cause }) => check !== "leader" || cause !== null)
      // The finding about the outage names the nodes that are missing, and their cards show them.
      .filter(({ check }) => check !== "node" || writes !== "no")
      .map((finding): Entry => ({ ...ofNodes(finding), ...(shards.length > 1 && { shard: name }) })),
  );
  const has = (list: readonly { check: string }[], wanted: string): boolean =>
    list.some(({ check }) => check === wanted);
  const inside = doctor
    .filter(({ check }) => !inStream.includes(check) && !(check === "backup" && has(streamed, "backup")))
    .map(ofDoctor);
  // The doctor tells these two better, because it names the client.
  const isToldInside = ({ check }: Entry): boolean =>
    (check === "writers" && has(inside, "locks")) ||
    (check === "pool" && (has(inside, "pool") || has(inside, "locks")));
  return [
    ...streamed.filter(({ check }) => leading.includes(check)),
    ...inside,
    ...streamed.filter((entry) => !leading.includes(entry.check) && !isToldInside(entry)),
  ]
    .map(withStatement)
    .sort((a, b) => severities.indexOf(a.severity) - severities.indexOf(b.severity));
}
