/** Who blocks whom. Each tree begins with the session that everybody below it waits for. */
import type { Lock, LockNode, LockTree } from "@quorate/control/insight/live-types.ts";
import { h } from "preact";
import { answered, nothing, useAnswer, type ViewProps } from "./answers.ts";
import { counted, el, panel, sentence, span } from "./parts.ts";
import { sessionView, signalButtons } from "./signal-dialog.ts";
import { useFirst } from "./table.ts";

/** `alike` counts further sessions of the same application that wait with the same query. */
type Line = { readonly node: LockNode; readonly depth: number; alike: number };

const maxIndent = 3;

const lockText = ({ mode, object, shard }: Lock): string =>
  `${object}${shard ? ` on ${shard}` : ""} (${mode})`;

/** A queue for one row is a chain of any length, so sessions are merged along it as well as side by side. */
function linesOf(root: LockNode): Line[] {
  const lines = new Map<string, Line>();
  const left = root.waiters.map((node) => ({ node, depth: 0, above: "" })).reverse();
  for (let next = left.pop(); next !== undefined; next = left.pop()) {
    const { node, depth, above } = next;
    const kind = JSON.stringify([node.session.application, node.session.query, node.waitsFor?.object]);
    const key = above.endsWith(kind) ? above : above + kind;
    const line = lines.get(key) ?? { node, depth, alike: -1 };
    line.alike += 1;
    lines.set(key, line);
    left.push(...node.waiters.map((each) => ({ node: each, depth: line.depth + 1, above: key })).reverse());
  }
  return [...lines.values()];
}

function waiter({ node: { session, waitsFor, blocks }, depth, alike }: Line, signal: ViewProps["signal"]) {
  return h(
    "li",
    { key: session.id, class: "waiter", style: { marginLeft: `${Math.min(depth, maxIndent) * 1.2}rem` } },
    el(
      ".item",
      sessionView(session),
      el(
        "p.small",
        waitsFor && `Waits for ${lockText(waitsFor)}. `,
        alike > 0
          ? el("b", `${counted(alike, "more session")} like this.`)
          : blocks > 0 && el("b", `Holds up ${counted(blocks, "session")} itself.`),
      ),
    ),
    signalButtons(session, signal),
  );
}

function Tree({ tree, signal }: { tree: LockTree; signal: ViewProps["signal"] }) {
  const { session, blocks, holds, longestWaitMs, isDeadlock, advice, command } = tree;
  const [lines, more] = useFirst(linesOf(tree), 8);
  return el(
    ".item",
    el(
      ".culprit.bad",
      el(
        "h3",
        `${isDeadlock ? "A deadlock: this session" : "This session"} holds up ${counted(blocks, "other")}, for up to ${span(longestWaitMs)}`,
      ),
      sessionView(session),
      holds.length > 0 && el("p.small", `Holds ${holds.map(lockText).join(", ")}.`),
      el("p", sentence(advice)),
      signalButtons(session, signal) ?? el("p", el("code", command)),
    ),
    el(
      "ul.item",
      lines.map((line) => waiter(line, signal)),
    ),
    more,
  );
}

function Trees({ trees, signal }: { trees: readonly LockTree[]; signal: ViewProps["signal"] }) {
  const [shown, more] = useFirst(trees, 5);
  return el(
    ".stack",
    shown.map((tree) => h(Tree, { key: tree.session.id, tree, signal })),
    more,
  );
}

export function Locks(props: ViewProps) {
  return panel(
    "Who blocks whom",
    answered(useAnswer(props, "locks"), (locks) => [
      locks.blocked === 0
        ? nothing(locks, "No session waits for a lock")
        : el("p", `${counted(locks.blocked, "session")} waiting for a lock.`),
      locks.waitingForPool > 0 &&
        el("p", `${counted(locks.waitingForPool, "client")} waiting for a free connection of the pool.`),
      locks.trees.length > 0 && h(Trees, { trees: locks.trees, signal: props.signal }),
    ]),
  );
}
