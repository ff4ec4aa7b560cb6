// needs: postgres
/**
 * Three machines by init and join, an application on a fourth, and an operator on a fifth who has only a certificate.
 * By itself it takes the main steps, and `npm test -- tests/machines-every-step.slow.test.ts` takes all of them.
 */
import { poll } from "@quorate/common";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import t, { type Test } from "tap";
import { ack, nothingLost, unnoticed } from "./lib/machine-load.ts";
import { limits, OnMachines } from "./lib/on-machines.ts";
import { commandsOf } from "./lib/pages.ts";

const everything = process.env["QUORATE_EVERY_STEP"] !== undefined;

type Step = (test: Test, on: OnMachines, append: AppendClient) => Promise<void>;

const joinLine = (said: string): string => /quorate node join .*/.exec(said)?.[0] ?? said;

const firstLook: Step = async (test, on) => {
  const status = await on.whole();
  const leader = on.machineOf(status, status.leader);
  test.same(status.nodes.map(({ zone }) => zone).sort(), ["a", "b", "c"]);
  for (const machine of on.running) {
    test.same(await on.query(machine, "show work_mem", 5434), ["17MB"]);
    const [is, isNot] = machine === leader ? ["/leader", "/follower"] : ["/follower", "/leader"];
    await poll(async () => (await on.get(machine, is)).code === 200, { what: is, ...limits });
    test.equal((await on.get(machine, isNot)).code, 503);
  }
  test.equal((await on.get("m2", "/metrics")).code, 401);
  test.match((await on.get("m2", "/metrics", true)).body, /^quorate_leader\{.*^quorate_orchestrator_term/ms);
  const [line] = (await on.services.get("m1")?.says(/^.*parameter .{2}work_mem.*$/m)) ?? [];
  test.match(
    JSON.parse(line ?? ""),
    { component: "postgres", node: "n1", level: "info" },
    "reloaded, and logged as JSON",
  );
};

const strangers: Step = async (test, on) => {
  const through = `quorate node join ${on.site.address("m2")}`;
  test.match(await on.refused(`${through} --token ${on.tokens[0]}`, "m4"), /the token is wrong, used/);
  test.notMatch(await on.done("ls /var/lib/quorate", "m4"), /node/, "nothing is left there");
  await on.done("cd /var/lib/quorate/node && cat tls/cert.pem ca.pem tls/key.pem > ~/node.pem", "m2");
  const asNode = `quorate --at ${on.site.address("m1")} --cert node.pem`;
  test.match(await on.refused(`${asNode} secret app`, "m2"), /is not an operator's/);
  test.match(await on.refused(`${asNode} role list`, "m2"), /is not an operator's/);
  test.equal(await on.done("quorate role list"), "app", "control");
};

const startPage: Step = async (test, on) => {
  const under = (heading: string): string[] => commandsOf("docs/start.md", heading);
  // These machines have no systemd. Without it, the commands are those of the README, which have made this cluster.
  const making = [...under("1. The first machine"), ...under("2. The other machines")]
    .filter((line) => line.startsWith("quorate node "))
    .map((line) => line.replace(" --systemd", "").replace(/--token \S+ --address \S+/, "--token TOKEN"));
  test.same(making, commandsOf("README.md", "On your machines").slice(0, 3));

  const [certify = "", ...own] = under("3. Your own machine");
  await on.done(certify, "m2");
  await on.copy("alice.pem", "m2", "laptop");
  const lines = [...own, "quorate status", ...under("4. Applications")].join(" && ");
  const said = await on.done(lines.replace("10.0.1.1", on.site.address("m1")));
  test.match(said, /leader n\d.*made the role shop.*made the database.*\npostgresql:\/\/app:/s);
  test.match(await on.done("cat ca.pem"), /^-----BEGIN CERTIFICATE/);
};

const stop: Step = async (test, on) => {
  const status = await on.whole();
  const leader = on.machineOf(status, status.leader);
  await unnoticed(
    test,
    on,
    on.running.filter((each) => each !== leader),
    async () => {
      const sinceMs = performance.now();
      test.equal(await on.end(leader, "SIGTERM"), 0);
      test.comment(`it has stopped after ${Math.round(performance.now() - sinceMs)} ms`);
    },
  );
  test.match(await on.done("quorate events"), new RegExp(`switchover: ${status.leader} is asked to stop`));
  test.match(await on.refused("quorate cluster restart"), /needs a complete cluster.*Nothing was changed/);
  const [name, value] = everything ? ["max_connections", "120"] : ["work_mem", "18MB"];
  test.match(
    await on.refused(`quorate cluster set ${name}=${value}`),
    /are stored, but n\d can't confirm them/,
  );
  on.boot(leader);
  const shows = async () => (await on.query(leader, `show ${name}`, 5434).catch(() => []))[0] === value;
  await poll(shows, { what: "the setting to reach the node that was away", ...limits });
  await on.ready(leader);
};

const powerCut: Step = async (test, on, append) => {
  await on.whole();
  await ack(append);
  const all = on.running;
  await Promise.all(all.map((machine) => on.site.cutDisk(machine)));
  await Promise.all(all.map((machine) => on.end(machine, "SIGKILL")));
  test.match(await on.refused("quorate status"), /nothing is known/);
  for (const machine of all) {
    on.boot(machine);
  }
  await on.whole();
};

const deadMachine: Step = async (test, on, append) => {
  const before = await on.whole();
  await on.end(on.machineOf(before, before.leader), "SIGKILL");
  await ack(append);
  on.boot("m4", joinLine(await on.done(`quorate node replace ${before.leader}`)));
  const after = await on.whole();
  test.equal(on.machineOf(after, before.leader), "m4");
  await on.done(`quorate switchover --to ${before.leader}`);
  test.same(await on.query("m4", "show work_mem"), ["17MB"]);
};

const everyVerb: Step = async (test, on) => {
  const { leader, nodes } = await on.whole();
  const follower = nodes.find(({ id }) => id !== leader)?.id;
  const verbs: (readonly [string, RegExp])[] = [
    ["context", /cluster main/],
    ["explain", /leader_well/],
    [`logs ${leader} -n 2000`, /\/pg .*database system is ready/],
    ["role password shop", /new password/],
    ["database list", /shop +shop/],
    ["psql -Atc 'select current_user'", /^app$/],
    ["psql --superuser -- -Atc \"select repeat('x', 5000000)\" | wc -c", /^5000001$/],
    ["cluster settings", /work_mem = 17MB/],
    ["certs renew", /n3 has new certificates/],
    ["policy set two-zones", /is in force/],
    ["policy explain", /two-zones/],
    ["policy set majority", /is in force/],
    ["cluster set idle_session_timeout=500ms", /n3 shows/],
    ["backup now --type full", /full backup made/],
    ["cluster set --unset idle_session_timeout", /n3 shows/],
    ["backup list", /F +full/],
    ["backup verify", /all checksums are right/],
    [`node stop ${follower}`, /stopped/],
    [`node start ${follower}`, /started/],
    [`node replace ${follower}`, /is back/],
    ["node lives", /put aside/],
    [`node clear ${follower}`, /removed/],
    [`node restart ${follower}`, /restarted/],
    [`node kill ${follower}`, /killed/],
    ["cluster restart", /streams again/],
    ["failover", /leads term/],
  ];
  for (const [verb, said] of verbs) {
    test.match(await on.done(`quorate ${verb}`), said, verb);
  }
  test.match(
    await on.refused("quorate cluster set session_preload_libraries=nosuch"),
    /old settings are back on all/,
  );
  on.boot("m5", joinLine(await on.done("quorate node add --zone d")));
  test.same((await on.whole()).ruleset?.cohort, ["n1", "n2", "n3", "n4"]);
  await on.done("quorate switchover --to n4");
  test.match(await on.done("quorate node remove n4 --purge"), /no longer part/);
  test.notMatch(await on.done("ls /var/lib/quorate/node", "m5"), /data/);
  test.equal(await on.end("m5", "SIGTERM"), 0);
};

const twoAtOnce: Step = async (test, on, append) => {
  const { leader, nodes } = await on.whole();
  const followers = nodes.filter(({ id }) => id !== leader);
  // One shell, so that both commands check the cluster before either stops its node.
  const said = await on.done(
    `${followers.map(({ id }) => `quorate node replace ${id} 2>&1 & `).join("")}wait`,
  );
  test.match(said, /is back|starts again as it was/);
  await ack(append);
  await on.whole();
};

const restore: Step = async (test, on, append) => {
  await ack(append);
  await append.stop();
  await on.done(
    `quorate psql --superuser -- -c "select pg_create_restore_point('before')" -c 'drop table append_log'`,
  );
  test.match(await on.done("quorate restore --to-name before"), /node init .* --to-name 'before'/);
  const sinceMs = performance.now();
  test.same(await Promise.all(on.running.map((machine) => on.end(machine, "SIGTERM"))), [0, 0, 0]);
  test.comment(`all together have stopped after ${Math.round(performance.now() - sinceMs)} ms`);
  const address = on.site.address("r1");
  await on.copy("backup.json", "laptop", "r1");
  await on.init(
    "r1",
    `quorate node init --address ${address} --no-backup --from-backup backup.json --to-name before`,
  );
  for (const [at, machine] of ["r2", "r3"].entries()) {
    on.boot(machine, "quorate node run", { QUORATE_JOIN: address, QUORATE_TOKEN: on.tokens[at] ?? "" });
  }
  await on.ready("r1");
  test.match(
    await on.refused(`quorate --at ${address} status`),
    /belongs to this cluster/,
    "it has its own authority",
  );
  await on.done("quorate certs operator bob", "r1");
  await on.copy("bob.pem", "r1", "laptop");
  await on.done(`quorate context --at ${address} --cert bob.pem`);
  await on.learnLogin();
  test.equal((await on.whole()).cluster, "main-restored");
  test.same(await on.query("r3", "show max_connections", 5434), ["120"], "with the settings");
};

const majorityLost: Step = async (test, on) => {
  const status = await on.whole();
  const [kept, id] = [
    on.machineOf(status, status.leader),
    status.nodes.find(({ role }) => role === "follower")?.id ?? "",
  ];
  const rebuilt = on.machineOf(status, id);
  await Promise.all(on.running.filter((each) => each !== kept).map((machine) => on.end(machine, "SIGKILL")));
  const node = "/var/lib/quorate/node";
  await on.done(`rm -r ${node}`, rebuilt);
  await on.copy("bob.pem", "laptop", rebuilt);
  await on.done(
    `quorate node rebuild ${id} --at ${on.site.address(kept)} --cert bob.pem --no-start`,
    rebuilt,
  );
  await on.done(`quorate node stop ${status.leader} --force`);
  await on.done(`tar -C ${node}/data -c . | gzip -1 | base64 > data.txt`, kept);
  await on.copy("data.txt", kept, rebuilt);
  await on.boot(rebuilt).says(/the pooler listens/);
  await on.done(
    `mkdir ${node}/copied && base64 -d data.txt | tar -C ${node}/copied -xzp && mv ${node}/copied ${node}/data`,
    rebuilt,
  );
  await on.services.get(rebuilt)?.says(/Postgres's state/);
  await on.done(`quorate node start ${status.leader}`);
  test.match(await on.done(`quorate node accept ${id}`), /counts from now on/);
  await on.ready(kept, rebuilt);
  await on.query(rebuilt, "create table commits_again ()");
};

const steps: readonly (readonly [string, Step, boolean])[] = [
  ["what load balancers, monitoring and logs see", firstLook, true],
  ["a token works once, and a node's certificate is no operator's", strangers, true],
  ["the commands of docs/start.md", startPage, true],
  ["the leader's machine stops, and misses a setting", stop, true],
  ["all machines lose their power", powerCut, everything],
  ["an empty machine replaces the dead leader", deadMachine, everything],
  ["every verb works from the laptop", everyVerb, everything],
  ["two operators replace both followers at once", twoAtOnce, everything],
  ["a restore onto three new machines", restore, everything],
  ["two of them are lost for good", majorityLost, everything],
];

t.test("on machines", { skip: (await whyNoLab()) ?? false }, async (test) => {
  const on = await OnMachines.make(test);
  await on.query("m2", "create table append_log (id int primary key)");
  const append = new AppendClient(() => on.running.map((machine) => on.url(machine)), { pauseMs: 100 });
  test.teardown(() => append.stop());
  append.start();
  await ack(append);
  for (const [title, step, wanted] of steps) {
    if (wanted && test.passing()) {
      await test.test(title, async (sub) => {
        await step(sub, on, append);
        await nothingLost(sub, on, append.acks);
      });
    }
  }
});
