import t from "tap";
import {
  fileWarnings,
  gatewayFileOf,
  gatewayOf,
  namesOf,
  type RecordedSection,
  superseding,
  takingFiles,
} from "../src/gateway-section.ts";
import { portLines } from "../src/port-rules.ts";
import type { SidecarConfig } from "../src/sidecar-config.ts";

const machine = (id: string, pooler?: object, names: string[] = []): SidecarConfig =>
  ({ node: { id }, machine: { id: `m-${id}`, names }, ports: { pooler: 5432 }, pooler }) as SidecarConfig;
const take = (record: RecordedSection, ...all: (SidecarConfig | undefined)[]): RecordedSection =>
  takingFiles(
    record,
    all.map((each) => each && gatewayFileOf(each, record)),
  );
const [wide, narrow] = ["10.0.0.0/8", "10.1.0.0/16"].map((address) => [{ address, action: "allow" }]);

t.test("the record takes what all machines say, once", async (t) => {
  const pooler = { pool: { size: 40, waitMs: 1 }, access: wide };
  const [a, b] = [machine("n1", pooler, ["db.example.com"]), machine("n2", pooler)];
  t.same(gatewayOf(a, {}), pooler, "until then the file counts");
  const record = take({}, a, b);
  t.has(record, { gateway: pooler, names: ["db.example.com"] });
  t.same([gatewayOf(machine("n3"), record), namesOf(machine("n3"), record)], [pooler, ["db.example.com"]]);
  const later = { ...record, gateway: { access: narrow }, names: [] };
  t.same([gatewayOf(a, later), namesOf(a, later), fileWarnings(a, later)], [{ access: narrow }, [], []]);
  t.same(take(later, a, b), later, "the old files don't come back");
});

t.test("no machine admits more because others disagree or are silent", async (t) => {
  const admin = { users: ["ada"] };
  const all = [machine("n1", { access: wide, admin }), machine("n2", { access: narrow }), machine("n3", {})];
  const record = take({}, ...all);
  t.same(
    [...all, machine("n4")].map((each) => gatewayOf(each, record)),
    [{ access: wide, admin }, { access: narrow }, { access: wide }, { access: wide }],
  );
  t.match(
    all.map((each) => fileWarnings(each, record).join()),
    [/^pooler.admin .* differs/, /^pooler.access .* differs/, /^$/],
  );
  t.same(take({}, machine("n1", { admin }), undefined), {});
});

t.test("a later edit of sidecar.json counts, and is reported until the cluster agrees", async (t) => {
  const record = take({}, machine("n1", { access: wide }), machine("n2", { access: wide }));
  const edited = machine("n1", { access: narrow });
  const half = take(record, edited, machine("n2", { access: wide }));
  t.same([gatewayOf(edited, half), half.gateway], [{ access: narrow }, { access: wide }]);
  t.match(fileWarnings(edited, half), [/pooler.access/]);
  t.same(take(half, edited, machine("n2", { access: narrow })).gateway, { access: narrow });
  t.same(gatewayOf(edited, superseding(half, [gatewayFileOf(edited, half)])), { access: wide });
  t.match(fileWarnings(machine("n1", {}), record), [/pooler.access was removed/]);
  t.same(fileWarnings(machine("n1"), record), [], "the whole section may go");
});

t.test("rules that this release can't read admit nobody", async (t) => {
  const gateway = { access: [{ action: "allow", hours: "9-17" }], future: 1, workers: 2 };
  t.same(gatewayOf(machine("n1"), { gateway }), { access: [{ action: "reject" }], workers: 2 });
});

const linesOf = (access: object[], only?: string[]): string[] =>
  portLines({ access, gateways: ["10.0.1.2"], needsTls: true }, "ok", only);

t.test("gateways get what any client may have, and other machines what the rules say", async (t) => {
  const access = [
    { user: "intern", action: "reject" },
    { address: "10.1.66.0/24", action: "reject" },
    { database: "shop", address: "10.0.0.0/8", action: "allow" },
  ];
  t.same(linesOf(access), [
    "host all intern samehost reject",
    "host shop all samehost ok",
    "host all all samehost reject",
    "host all intern 10.0.1.2/32 reject",
    "hostssl shop all 10.0.1.2/32 ok",
    "host all all 10.0.1.2/32 reject",
    "host all intern all reject",
    "host all all 10.1.66.0/24 reject",
    "hostssl shop all 10.0.0.0/8 ok",
    "host all all all reject",
  ]);
});

t.test("what a line can't say keeps direct clients out, and leaves the gateways alone", async (t) => {
  const direct = (access: object[], only?: string[]): string[] =>
    linesOf(access, only).filter((line) => !/samehost|10\.0\.1\.2/.test(line));
  const none = "host all all all reject";
  for (const user of ["/(?<n>a)", "/a{2,1}", "/[z-a]", "/[a-c-e]", "/^*", "/(a", "/\\p{L}", "a\nb"]) {
    t.same(direct([{ user, action: "allow" }]), [none], user);
    t.same(direct([{ user, action: "reject" }]), [none, none]);
    t.equal(linesOf([{ user, action: "allow" }])[0], "host all all samehost ok");
  }
  t.match(direct([{ user: "/^(app|report)_[a-z0-9]+\\d{1,3}$", action: "allow" }]), [/report.* ok$/, none]);
  t.same(direct([{ address: "::ffff:10.0.0.1", action: "reject" }]), [none, none]);
  const ofApp = "host all app all reject";
  t.same(direct([{ user: "+staff", action: "allow" }], ["app"]), [ofApp]);
  t.same(direct([{ user: "+staff", action: "reject" }], ["app"]), [ofApp, ofApp]);
  t.same(direct([{ user: ["ada", "app"], action: "allow" }], ["app"]), ["hostssl all app all ok", ofApp]);
});
