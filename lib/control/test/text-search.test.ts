// needs: postgres
/** Which stored tsvector values block an upgrade from PostgreSQL 17. */
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import t from "tap";
import { findStaleVectors } from "../src/upgrades/major/text-search.ts";

const cluster = await makeCluster({ nodes: 1, settings: ["fsync = off"] });
t.teardown(() => cluster.dispose());
const node = cluster.node("n1");
await node.start();
await cluster.lead("n1", 2, "n1");
const server = { socketDirectory: node.socketDirectory, port: 5432 };

async function makeDatabase(database: string, ctype: string, sql: string): Promise<void> {
  await node.sql(`create database ${database} template template0 encoding 'UTF8' lc_collate 'C' lc_ctype '${ctype}'
    locale_provider builtin builtin_locale 'C.UTF-8'`);
  for (const each of sql.split(";")) {
    await localQuery(server, each, { applicationName: "test", database });
  }
}

t.test("only words that PostgreSQL 18 would miss block it", async (t) => {
  await makeDatabase(
    "ascii",
    "C",
    `create domain words as tsvector;
     create table t (rest tsvector, fine tsvector, many words[]);
     insert into t values ('École:1', 'école:1A school:2', array['Ärger'::words]);
     create materialized view filled as select rest from t;
     create materialized view unfilled as select rest from t with no data`,
  );
  t.match(await findStaleVectors(server, "ascii"), [
    {
      level: "blocks",
      text: /: public\.filled\.rest, public\.t\.many, public\.t\.rest\.$/,
      mend: [/fix-ctype ascii/],
    },
  ]);
});

t.test("with the default locale, the stored words are those that PostgreSQL 18 searches", async (t) => {
  await makeDatabase("usual", "C.UTF-8", "create table t as select to_tsvector('simple', 'École') as v");
  t.same(await localQuery(server, "table t", { applicationName: "test", database: "usual" }), [
    { v: "'école':1" },
  ]);
  t.same(await findStaleVectors(server, "usual"), []);
});
