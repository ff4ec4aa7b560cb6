/** What a node reports about a faked repository while it reads it again. */
import t, { type Test } from "tap";
import { RepositoryView } from "../../src/backup/repository-view.ts";

const info = { kind: "ok", backups: [{ label: "F", stoppedAtMs: 0, startedAtMs: 0, damaged: false }] };

async function viewThatHasRead(t: Test) {
  const answers = [Promise.resolve(info)];
  const view = new RepositoryView({
    pgbackrest: { info: () => answers.shift() } as never,
    stanza: "main",
    repository: { type: "posix", path: "/backups" } as never,
    seenFile: `${t.testdir()}/seen`,
    clock: () => 0,
  });
  await view.look();
  const next = Promise.withResolvers<typeof info>();
  answers.push(next.promise);
  return { view, next };
}

t.test("the backups are still reported while the repository is read again", async (t) => {
  const { view, next } = await viewThatHasRead(t);
  const looking = view.look();
  t.match(view.report(), { count: 1, newest: { label: "F" } });
  next.resolve({ ...info, backups: [] });
  await looking;
  t.match(view.report(), { count: 0 });
});

t.test("nothing is reported after a failed read, and the next poll reads again", async (t) => {
  const { view, next } = await viewThatHasRead(t);
  t.notOk(view.isOutdated(0, []));
  next.reject(new Error("no answer"));
  await t.rejects(view.look(), /no answer/);
  t.equal(view.report(), null);
  t.ok(view.isOutdated(0, []));
});

t.test("nothing is reported while a repository that may have changed is read", async (t) => {
  const { view, next } = await viewThatHasRead(t);
  view.outdate();
  const looking = view.look();
  t.equal(view.report(), null);
  next.resolve(info);
  await looking;
  t.match(view.report(), { count: 1 });
});
