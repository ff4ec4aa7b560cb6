// needs: postgres
// timeout: 30 minutes
/** REST on a real cluster, switched on as docs/rest.md says, while leaders change. */
import { readFileSync } from "node:fs";
import { freePort, poll, run } from "@quorate/common";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ask } from "@quorate/lab/servers/rest.ts";
import { detailsOf } from "@quorate/web-server/details.ts";
import { test } from "tap";

const switchovers = Number(process.env["QUORATE_SWITCHOVERS"] ?? 1);

test("every answer is true", async (t) => {
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true });
  const port = await freePort();
  const url = `http://127.0.0.1:${port}`;
  for (const wrong of [[], ["--role", "postgres"], ["--set", "port=many"]]) {
    t.match(
      (await quorate("rest", "on", "--dir", cluster.dir, ...wrong)).stderr,
      /which roles may send requests|superuser|port:/,
    );
  }
  const first = ["--role", "member", "--set", `port=${port}`, "--set", "preRequest=public.guard"];
  const said = await done(t, cluster, "rest", "on", ...first);
  t.match(said, url);
  t.match(said, "has no function public.guard(). Requests");
  const made = await quorate(
    "psql",
    "--dir",
    cluster.dir,
    "--",
    "-c",
    `create table marks (id int); grant all on marks to member;
    create function guard() returns int return 1;
    create view place as select pg_is_in_recovery() as follows; grant all on place to member`,
  );
  t.equal(made.code, 0, made.stderr);
  const authorization = `Bearer ${(await done(t, cluster, "rest", "token", "member")).trim()}`;
  const get = (target: string) => ask(url, `GET ${target}`, undefined, { authorization });
  t.has(await ask(url, "GET /marks"), { status: 401 });
  const slips = ["--set", "schemas=public,apo", "--set", "preRequest=gard"];
  t.match(
    (await quorate("rest", "on", "--dir", cluster.dir, ...slips)).stderr,
    /has no schema apo and no function gard\(\).*Nothing was changed/,
  );
  t.same((await get("/place")).body, [{ follows: false }]);
  const { sessions } = await detailsOf(cluster.open, await cluster.picture());
  t.ok(sessions[await cluster.leader()]?.open, "the web page counts the sessions of REST");

  const outcomes: string[] = [];
  /** The errors of readers and writers during it. */
  async function underLoad(fault: () => Promise<unknown>): Promise<string[]> {
    const errors: string[] = [];
    let running = true;
    const load = ["read", "minimal", "representation"]
      .flatMap((kind) => [kind, kind, kind])
      .map(async (kind) => {
        while (running) {
          const id = outcomes.push("") - 1;
          const { status, body } = await (kind === "read"
            ? get("/marks?limit=1")
            : ask(url, "POST /marks", { id }, { authorization, prefer: `return=${kind}` }));
          outcomes[id] = status < 300 ? String(status) : body.code;
          if (status >= 300) {
            errors.push(`${kind} ${status} ${body.code}`);
          }
        }
      });
    const more = (from = outcomes.length) =>
      poll(async () => outcomes.length > from + 200, { what: "requests", timeoutMs: 40_000 });
    await more()
      .then(fault)
      .then(() => more())
      .finally(() => {
        running = false;
      });
    await Promise.all(load);
    return errors;
  }

  for (let each = 0; each < switchovers; each++) {
    t.same(await underLoad(() => done(t, cluster, "switchover")), [], "a switchover costs no error");
  }
  const errors = await underLoad(async () => {
    const leader = await cluster.leader();
    // With its backends, which would otherwise say what became of their requests.
    const pid = cluster.postmasterPid(leader);
    await run("bash", ["-c", `kill -KILL ${pid} $(ps -o pid= --ppid ${pid}) || true`]);
    await cluster.waitForLeader((id) => id !== leader);
  });
  t.comment(`${outcomes.length} requests; errors at the kill: ${errors.join(", ")}`);
  t.ok(errors.length <= 6, "at most one for each writer");
  t.same(
    errors.filter((each) => !/^(minimal|representation) (500 08007|503 PGRST001)$/.test(each)),
    [],
  );
  const stored: number[] = (await get("/marks?order=id")).body.map(({ id }: { id: number }) => id);
  t.equal(new Set(stored).size, stored.length, "nothing was written twice");
  t.equal(
    stored.filter((id) => outcomes[id] !== "08007").join(),
    outcomes.flatMap((outcome, id) => (outcome === "201" ? id : [])).join(),
  );

  t.notMatch(await done(t, cluster, "rest", "on", "--set", "read=bounded(500ms)"), "has no");
  await poll(async () => (await get("/place")).body[0].follows, {
    what: "a follower's answer",
    timeoutMs: 10_000,
  });
  t.has(await ask(url, "POST /marks", { id: -1 }, { authorization }), { status: 201 });

  const read = (name: string) => readFileSync(`${cluster.dir}/${name}`, "utf8").trim();
  const { gateways, tokenFile = "" } = cluster.open.file;
  const metrics = await fetch(`http://127.0.0.1:${gateways[0]?.ports.http}/metrics`, {
    headers: { authorization: `Bearer ${read(tokenFile)}` },
  });
  t.match(
    await metrics.text(),
    `rest_unknown_outcomes_total ${outcomes.filter((each) => each === "08007").length}\n`,
  );
  const shown =
    (await done(t, cluster, "rest", "show")) + read("gateways/g1/log/gateway.log") + (await cluster.story());
  for (const secret of [read("gateways/g1/rest.jwt"), read("gateways/g1/rest.password"), authorization]) {
    t.notOk(shown.includes(secret));
  }
  await done(t, cluster, "rest", "off");
  await poll(
    () =>
      get("/marks").then(
        () => false,
        () => true,
      ),
    { what: "open connections to end", timeoutMs: 5_000 },
  );
});
