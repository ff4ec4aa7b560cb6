// needs: postgres
/** What a worker tells about the failures of its clients, and what it keeps to itself. */
import { message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import t from "tap";
import { kindOfStatement, Outcomes } from "../src/stats/outcomes.ts";

const ofServer = (code: string, routine = "f"): Buffer =>
  message(be.error, `SERROR\0C${code}\0Mthe secret 4711\0Ffile.c\0R${routine}\0\0`);

t.test("statements are told apart by their text", async (t) => {
  const texts = {
    write: [
      "INSERT into t values (?)",
      "with a as (select ?) update t set n = ?",
      "begin; delete from t",
      "copy t from stdin",
    ],
    other: ["select * from t for update", "begin; select ?", "copy (select * from t) to stdout"],
    commit: ["COMMIT", "end;"],
    control: ["begin isolation level serializable", "rollback;", "set x = ?", ""],
  };
  for (const [kind, all] of Object.entries(texts)) {
    t.same(
      all.filter((text) => kindOfStatement(text) !== kind),
      [],
      kind,
    );
  }
});

t.test("a report has SQLSTATEs, and only the gateway's own messages", async (t) => {
  const outcomes = new Outcomes();
  outcomes.failed("write", ofServer("53200"));
  outcomes.failed("write", ofServer("53200"));
  outcomes.failed("other", ofServer("57014", "exec_stmt_raise"));
  outcomes.failed("control", errorBytes(wireError("ERROR", "57P03", "no node leads")));
  outcomes.succeeded("control");
  outcomes.succeeded("login");
  outcomes.notGreeted(errorBytes(wireError("FATAL", "53300", 'user "secret" has too many')));
  t.strictSame(outcomes.report(), {
    succeeded: { other: 0, write: 0, commit: 0, login: 0 },
    failed: [
      { kind: "write", code: "53200", count: 2 },
      { kind: "other", code: "P0001", count: 1 },
      { kind: "other", code: "57P03", count: 1, message: "no node leads" },
      { kind: "login", code: "53300", count: 1, message: 'user "?" has too many' },
    ],
  });
  t.same(outcomes.report().failed, [], "each failure is in one report");
});

t.test("a refused login has its role and address, without control characters", async (t) => {
  const outcomes = new Outcomes();
  outcomes.refused(ofServer("28P01"), "syn\napse", "10.0.0.7:4711");
  t.match(outcomes.report().failed, [{ code: "28P01", client: 'the role "syn?apse" from 10.0.0.7:4711' }]);
});
