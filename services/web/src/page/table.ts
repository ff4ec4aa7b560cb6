/** Tables of any length, and what their cells show. On a narrow screen each row becomes a card. */
import { type ComponentChildren, h } from "preact";
import { useState } from "preact/hooks";
import { button, el, number, percent } from "./parts.ts";

/** `main` takes the width that is left, and `number` is aligned to the right. */
export type Column<Row> = readonly [
  title: string,
  kind: "main" | "text" | "number" | "actions",
  cell: (row: Row) => ComponentChildren,
];

/** Returns the first items of a list, and a button for more. A thousand rows at once would help nobody. */
export function useFirst<Item>(all: readonly Item[], pageSize: number): [readonly Item[], ComponentChildren] {
  const [count, setCount] = useState(pageSize);
  return [
    all.slice(0, count),
    all.length > count &&
      el(
        ".row",
        button("Show more", () => setCount(count + 4 * pageSize)),
        el("span.muted.small", `${number(count)} of ${number(all.length)}`),
      ),
  ];
}

type Props<Row> = {
  readonly columns: readonly Column<Row>[];
  readonly rows: readonly Row[];
  readonly pageSize: number;
  readonly keyOf: ((row: Row) => string) | undefined;
};

function Table<Row>({ columns, rows, pageSize, keyOf }: Props<Row>) {
  const [shown, more] = useFirst(rows, pageSize);
  const head = columns.map(([title, kind]) => h("th", { class: kind, scope: "col" }, title));
  const body = shown.map((row) =>
    h(
      "tr",
      { key: keyOf?.(row) },
      columns.map(([title, kind, cell]) => h("td", { class: kind, "data-title": title }, cell(row))),
    ),
  );
  return el(".item", el("table", el("thead", el("tr", head)), el("tbody", body)), more);
}

/** Rows with buttons need `keyOf`, so that the focus stays with its row when the order changes. */
export const table = <Row>(
  rows: readonly Row[],
  columns: readonly Column<Row>[],
  { pageSize = 20, keyOf }: { pageSize?: number; keyOf?: (row: Row) => string } = {},
) => rows.length > 0 && h(Table<Row>, { rows, columns, pageSize, keyOf });

const shortLength = 160;

export function statement(text: string | null) {
  if (!text) {
    return null;
  }
  return text.length <= shortLength
    ? el("p.sql", text)
    : el("details.sql", el("summary", `${text.slice(0, shortLength)}…`), el("pre", text));
}

/** A second line of a cell. */
export const below = (...parts: (string | false | null | undefined)[]) =>
  el("p.muted.small", parts.filter(Boolean).join(" · "));

export const inDatabase = (name: string): string => `database ${name}`;

export const share = (part: number, tone = "unsure") =>
  el(
    `.share.${tone}`,
    el(".track", h("div", { style: { width: `${Math.min(100, 100 * part)}%` } })),
    el("span", percent(part)),
  );

export function choice<Value extends string>(
  label: string,
  value: Value,
  names: Readonly<Record<Value, string>>,
  choose: (value: Value) => void,
) {
  const onChange = (event: Event): void => choose((event.target as HTMLSelectElement).value as Value);
  const options = Object.entries<string>(names).map(([each, name]) => h("option", { value: each }, name));
  return el("label.small", label, h("select", { value, onChange }, options));
}
