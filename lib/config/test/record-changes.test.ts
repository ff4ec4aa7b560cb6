/** What the audit trail says about a change of the cluster's record. */
import t from "tap";
import { type ClusterRecord, emptyRecord } from "../src/cluster-record.ts";
import { recordChanges } from "../src/record-changes.ts";
import { sealWith } from "../src/sealing.ts";

const told = (before: object, after: object): string[] =>
  recordChanges(
    { ...emptyRecord, ...before } as ClusterRecord,
    { ...emptyRecord, version: 9, ...after } as ClusterRecord,
  ).map(({ text }) => text);

t.test("old and new values, and nothing about what stays", async (t) => {
  t.same(
    told(
      { settings: { work_mem: "4MB", jit: false, port: 1 } },
      { settings: { work_mem: "8MB", port: 1 }, missed: ["n1"] },
    ),
    ['settings.work_mem: from "4MB" to "8MB"', 'settings.jit: from "false" to unset'],
  );
  const [n1, n2] = [
    { id: "n1", host: "a" },
    { id: "n2", host: "b" },
  ];
  t.same(told({ nodes: [n1] }, { nodes: [{ ...n1, leaving: true }, n2] }), [
    "nodes.n1.leaving: from unset to true",
    'nodes.n2: from unset to {"id":"n2","host":"b"}',
  ]);
  t.same(told({ secrets: { app: { version: 1 } } }, { secrets: { app: { version: 2 } } }), [
    "secrets.app.version: from 1 to 2",
  ]);
  const job = { id: "1", command: "quorate cluster restart", state: "running" };
  t.same(told({}, { jobs: [job] }), ["began: quorate cluster restart"]);
  t.same(told({ jobs: [job] }, { jobs: [{ ...job, step: "n2" }] }), []);
});

t.test("a field that this code doesn't know is covered", async (t) => {
  const [one, two] = [{ user: "a" }, { user: "b" }];
  t.same(told({ future: { rules: [one] } }, { future: { rules: [two], size: 3 } }), [
    'future.rules: removed {"user":"a"}',
    'future.rules: added {"user":"b"}',
    "future.size: from unset to 3",
  ]);
  t.same(told({ future: [one, two] }, { future: [two, one] }), ["future: reordered"]);
});

t.test("no secret is shown", async (t) => {
  const withSecret = (secret: string) => ({
    settings: { "app.jwt": secret, archive_command: `curl -u ${secret}`, primary_conninfo: secret },
    backup: { sealed: secret },
    logins: { bindPassword: secret, lines: secret },
    tracing: { headers: { a: secret }, url: `https://me:${secret}@host` },
    future: {
      list: [{ apiKey: secret }],
      blob: sealWith("p", "test", { secret }),
      pem: `-----BEGIN ${secret}`,
    },
  });
  const lines = [...told({}, withSecret("hunter1")), ...told(withSecret("hunter1"), withSecret("hunter2"))];
  t.notMatch(lines.join(), /hunter|[\w+/=]{32}/);
  t.ok(lines.includes("backup.sealed: changed") && lines.includes("settings.app.jwt: changed"));
});
