/** Clients that write vectors and geometries through a gateway, and remember which rows were acknowledged. */
import { sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";

export const loadSchema = `create table load (id int primary key, v vector(2), g geometry(point));
  create index load_v on load using hnsw (v vector_l2_ops); create index load_g on load using gist (g)`;

const insert = "insert into load values ($1::int, array[$1::int, 1], st_point($1::int, 1))";
const clients = 3;
const pauseMs = 50;

export type Load = { readonly acknowledged: readonly number[]; readonly stop: () => Promise<void> };

export function startLoad(url: string): Load {
  const acknowledged: number[] = [];
  let nextId = 1;
  let isRunning = true;
  const write = async (): Promise<void> => {
    while (isRunning) {
      // After an error the row is in doubt. Its id isn't used again.
      await withClient(url, async (client) => {
        while (isRunning) {
          const id = nextId++;
          await client.query(insert, [id]);
          acknowledged.push(id);
          await sleep(pauseMs);
        }
      }).catch(() => sleep(pauseMs));
    }
  };
  const writers = Array.from({ length: clients }, write);
  return {
    acknowledged,
    async stop() {
      isRunning = false;
      await Promise.all(writers);
    },
  };
}
