/** What was put aside stays until something better is known to be there; nothing is restored over its tablespaces. */
import { existsSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { lifeFile } from "@quorate/config/node-paths.ts";
import t, { type Test } from "tap";
import { asideDirectories, putAside } from "../../src/aside.ts";
import { isNodesChoice, newTablespaces, removeData, tablespacesOf } from "../../src/backup/tablespaces.ts";
import { LifeStore } from "../../src/life-store.ts";

function node(t: Test) {
  const root = t.testdir({});
  const data = join(root, "data");
  const lives = new LifeStore({
    node: "n1",
    data,
    promises: "these",
    owner: undefined,
    onError: () => undefined,
  });
  const make = async (mark: string, admitted: boolean): Promise<void> => {
    mkdirSync(data);
    writeFileSync(join(data, mark), "");
    await lives.begin(data, admitted);
  };
  const kept = (): string[] =>
    ["first", "second", "third"].filter((mark) =>
      asideDirectories(data).some((each) => existsSync(join(each, mark))),
    );
  return { root, data, make, kept, aside: () => putAside(data, data, lives) };
}

t.test("a copy that never counted doesn't take the place of what was there before", async (t) => {
  const { make, aside, kept } = node(t);
  await make("first", true);
  await aside();
  await make("second", false);
  t.equal(await aside(), null);
  t.same(kept(), ["first"]);
});

t.test("one that has counted does: it had all that was committed", async (t) => {
  const { make, aside, kept } = node(t);
  await make("first", true);
  await aside();
  await make("second", true);
  await aside();
  t.same(kept(), ["second"]);
});

t.test("data that nobody can tell is kept beside the other", async (t) => {
  const { data, make, aside, kept } = node(t);
  await make("first", true);
  await aside();
  await make("second", true);
  writeFileSync(join(data, lifeFile), "no life");
  t.equal(await aside(), `${data}.lost.2`);
  t.same(kept(), ["first", "second"]);
});

t.test("restored tablespaces get a place of their own", async (t) => {
  const { root, data } = node(t);
  const first = newTablespaces(root);
  mkdirSync(join(first, "16384"), { recursive: true });
  mkdirSync(join(data, "pg_tblspc"), { recursive: true });
  symlinkSync(join(first, "16384"), join(data, "pg_tblspc", "16384"));
  symlinkSync("/srv/elsewhere", join(data, "pg_tblspc", "16385"));
  t.same(await tablespacesOf(root, data), [join(first, "16384")]);
  t.not(newTablespaces(root), first);
});

t.test("data that is removed takes along only the tablespaces that are its own", async (t) => {
  const { root, data, make, aside } = node(t);
  const link = (directory: string, oid: number, name: string): string => {
    const place = join(root, "tablespaces", name);
    mkdirSync(place, { recursive: true });
    mkdirSync(join(directory, "pg_tblspc"), { recursive: true });
    symlinkSync(place, join(directory, "pg_tblspc", `${oid}`));
    return place;
  };
  await make("PG_VERSION", true);
  const places = [link(`${data}.lost`, 1, "a"), link(`${data}.lost`, 2, "b"), link(`${data}.lost.2`, 1, "c")];
  link(`${data}.lost.2`, 2, "b");
  await removeData(`${data}.lost`, data);
  t.same(places.map(existsSync), [false, true, true]);
  places.push(link(data, 1, "d"));
  await aside();
  t.same(places.map(existsSync), [false, false, false, true], "also when newer data replaces it");
});

t.test("a copy moves only the tablespaces whose directory a node has chosen", async (t) => {
  const chosen = [
    "/q/n1/tablespaces/fast",
    "/q/n2/tablespaces.2/fast",
    "/other/root/tablespaces/pg_7_abcdef",
  ];
  const all = [...chosen, "", "/mnt/ssd/tablespaces/fast", "/q/n1/fast"];
  t.same(
    all.filter((each) => isNodesChoice(each, "/q/n1")),
    chosen,
  );
});
