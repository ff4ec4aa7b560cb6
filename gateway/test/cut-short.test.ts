// needs: postgres
/** What is made again when a server goes, and what is told: all cases, by the rule that nothing is done twice. */
import { readFileSync, writeFileSync } from "node:fs";
import { wireError } from "@quorate/wire/errors.ts";
import t from "tap";
import { nature } from "../src/facts/nature.ts";
import { afterEnd, leftOf, mayRepeat } from "../src/session/cut-short.ts";
import { type Loss, lossRowOf, lossRows, lossTableMarkdown, type Remedy } from "../src/session/loss-rows.ts";
import { Request } from "../src/session/request.ts";

const idle: Loss = {
  torn: false,
  request: "final",
  tied: false,
  transaction: "none",
  requests: 0,
  unsynced: false,
  worst: nature.reads,
  serversLost: 1,
};

t.test("only what surely left nothing behind is made again", async (t) => {
  const made = (second: boolean) =>
    Object.values(nature).map((each) =>
      (["refused", "ended", "lost"] as const).filter((cut) => mayRepeat(cut, each, second, undefined)),
    );
  t.same(made(false), [["refused", "ended", "lost"], ["refused", "ended"], []]);
  t.same(
    made(true),
    [["refused"], ["refused"], []],
    "what two servers were lost over isn't given to a third",
  );
});

t.test("what the server says is left of a request counts more than what it is made of", async (t) => {
  const said = (dataType?: string) =>
    leftOf({ ...wireError("FATAL", "57P01", "ended"), ...(dataType && { dataType }) });
  const nothing = said("quorate:nothing_committed");
  const part = said("quorate:partly_committed");
  t.same(
    [nothing, part, said("integer"), said(), leftOf(undefined)],
    ["nothing", "part", undefined, undefined, undefined],
  );
  t.ok(mayRepeat("ended", nature.commits, false, nothing), "CALL that was not begun");
  t.notOk(mayRepeat("ended", nature.commits, true, nothing));
  for (const each of Object.values(nature)) {
    t.notOk(mayRepeat("ended", each, false, part));
  }
});

t.test("what the server has ended is made again only where its node stops leading", async (t) => {
  t.same(
    [0, 900, 5_000].map((waitedMs) => afterEnd(false, waitedMs)),
    ["wait", "wait", "ask"],
  );
  t.same(
    [0, 900, 5_000].map((waitedMs) => afterEnd(true, waitedMs)),
    ["repeat", "repeat", "repeat"],
  );
});

t.test("what is called rolled back can't have been committed", async (t) => {
  const cases: [string, Partial<Loss>, Remedy][] = [
    ["nothing asked", {}, "nothing was open"],
    ["a write by itself", { requests: 1, worst: nature.atomic }, "unknown"],
    ["a read by itself", { requests: 1 }, "unknown"],
    ["a write whose Sync has not been sent", { unsynced: true, worst: nature.atomic }, "rolled back"],
    [
      "the same behind a write whose Sync has",
      { requests: 1, unsynced: true, worst: nature.atomic },
      "unknown",
    ],
    ["CALL whose Sync has not been sent", { unsynced: true, worst: nature.commits }, "unknown"],
    ["an idle transaction", { transaction: "open" }, "rolled back"],
    ["a write in a transaction", { transaction: "open", requests: 1, worst: nature.atomic }, "rolled back"],
    [
      "a write that the leader lacks",
      { requests: 1, worst: nature.atomic, committed: "nothing" },
      "rolled back",
    ],
    ["a part of CALL", { requests: 1, worst: nature.commits, committed: "something" }, "unknown"],
    ["COMMIT", { transaction: "open", requests: 1, worst: nature.commits }, "unknown"],
    [
      "COMMIT that was answered, and more, without Sync",
      { transaction: "open", unsynced: true, worst: nature.commits },
      "unknown",
    ],
  ];
  for (const [name, each, outcome] of cases) {
    t.equal(lossRowOf({ ...idle, ...each }).remedy, outcome, name);
  }
});

t.test("each row of the table is needed, and the page shows them", async (t) => {
  const values: { readonly [Field in keyof Loss]-?: readonly Loss[Field][] } = {
    torn: [false, true],
    request: ["untouched", "ended", "repeatable", "final"],
    tied: [false, true],
    transaction: ["none", "open"],
    requests: [0, 1],
    unsynced: [false, true],
    worst: Object.values(nature),
    finishesPrepared: [false, true],
    serversLost: [1, 2],
    committed: [undefined, "nothing", "something"],
  };
  let losses = [idle];
  for (const [field, each] of Object.entries(values)) {
    losses = losses.flatMap((loss) => each.map((value) => ({ ...loss, [field]: value })));
  }
  const fitting = new Set(losses.map(lossRowOf));
  t.same([...fitting].length, lossRows.length);

  const path = new URL("../../docs/gateway.md", import.meta.url);
  const [from, to] = ["<!-- losses -->", "<!-- /losses -->"];
  const page = readFileSync(path, "utf8");
  const wanted = `${page.slice(0, page.indexOf(from))}${from}\n\n${lossTableMarkdown()}\n\n${page.slice(page.indexOf(to))}`;
  if (process.env["REWRITE"] === "1") {
    writeFileSync(path, wanted);
  }
  t.equal(readFileSync(path, "utf8"), wanted, "docs/gateway.md is what the rows say (REWRITE=1)");
});

t.test(
  "a request remembers its lost server, though it loses another connection while it waits",
  async (t) => {
    const [waits, answered] = [new Request(), new Request()];
    waits.serverLost(10);
    waits.wait(Buffer.from("Q"));
    t.equal(waits.end()?.isSecondServer(20), true);
    answered.serverLost(10);
    answered.extend();
    t.equal(answered.end()?.isSecondServer(20), false, "control: the next request has lost nothing");
  },
);
