import t from "tap";
import {
  fileWarnings,
  gatewayFileOf,
  gatewayOf,
  namesOf,
  onlyOwnMachine,
  othersAccessOf,
  type RecordedSection,
  settingsForNew,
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

t.test("while machines differ, each keeps what it had, and nothing new gets more", async (t) => {
  const admin = { users: ["ada"] };
  const [a, b] = [machine("n1", { access: wide, admin }), machine("n2", { access: narrow })];
  const all = [a, b, machine("n3", {})];
  const record = take({}, ...all);
  t.same(
    all.map((each) => gatewayOf(each, record)),
    [{ access: wide, admin }, { access: narrow }, {}],
  );
  t.match(
    all.map((each) => fileWarnings(each, record).join()),
    [/^pooler.access .* differs.*pooler.admin/, /^pooler.access .* differs/, /admits everybody/],
  );
  t.same(settingsForNew(record, gatewayFileOf(a, record)), { access: onlyOwnMachine });
  t.same(othersAccessOf(a, record), [null, narrow], "PostgreSQL admits the other gateways' clients");
  t.strictSame(take(record, a, undefined, undefined), record, "a silent machine still differs");
  const files = all.map((each) => gatewayFileOf(each, record));
  const chosen = superseding({ ...record, gateway: { access: narrow } }, files);
  t.same([settingsForNew(chosen), othersAccessOf(a, chosen)], [{ access: narrow }, []]);
  t.equal(chosen.onMachines, undefined);
});

t.test("the replacement of a dead machine gets what the others have, and then all agree", async (t) => {
  const pooler = { access: wide, proxyFrom: ["10.0.5.0/28"] };
  const [a, b] = [machine("n1", pooler, ["db"]), machine("n2", pooler)];
  t.same(settingsForNew({}, gatewayFileOf(a, {})), pooler, "under a leader of 0.4");
  const record = take({}, a, b, undefined);
  t.equal(record.gateway, undefined);
  const agreed = take(record, a, b, machine("n3", settingsForNew(record, gatewayFileOf(a, record))));
  t.same([agreed.gateway, agreed.onMachines], [pooler, undefined]);
});

t.test("a later edit of sidecar.json counts, and is reported until the cluster agrees", async (t) => {
  const record = take({}, machine("n1", { access: wide }), machine("n2", { access: wide }));
  const edited = machine("n1", { access: narrow });
  const half = take(record, edited, machine("n2", { access: wide }));
  t.same([gatewayOf(edited, half), half.gateway], [{ access: narrow }, { access: wide }]);
  const other = machine("n2", { access: wide });
  t.same([othersAccessOf(edited, half), othersAccessOf(other, half)], [[wide], [narrow]]);
  t.same(othersAccessOf(other, take(half, machine("n1"), other)), [], "the edit is undone");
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

t.test("another gateway's list admits its clients only from gateways", async (t) => {
  const [ada, bob] = ["ada", "bob"].map((user) => [{ user, action: "allow" }]);
  const lines = portLines(
    { access: ada, othersAccess: [bob], gateways: ["10.0.1.2"], needsTls: false },
    "ok",
  );
  t.same(
    lines.filter((line) => line.includes("bob")),
    ["host all bob samehost ok", "host all bob 10.0.1.2/32 ok"],
  );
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
  const [staff, allow] = [{ user: "+staff", action: "reject" }, { action: "allow" }];
  const admitted = ["hostssl all app all ok", ofApp];
  t.same(direct([staff, allow], ["app"]), ["host all +staff all reject", ...admitted]);
  t.same(direct([{ ...allow, user: "ada" }, staff], ["app"]), [ofApp, ofApp], "ada may be in the group");
  t.same(direct([{ user: "/^temp_", action: "reject" }, allow], ["app"]), admitted);
  t.same(direct([{ user: "/^ap", action: "allow" }], ["app"]), admitted);
  t.same(direct([{ user: ["ada", "app"], action: "allow" }], ["app"]), ["hostssl all app all ok", ofApp]);
});
