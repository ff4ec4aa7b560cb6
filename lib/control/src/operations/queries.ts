/** Operations that show what queries and tenants cost. */
import { z } from "zod";
import { queryOrders } from "../insight/queries-types.ts";
import { optional, row } from "./row.ts";

const selection = {
  /** In milliseconds. */
  last: z.int().positive().exactOptional(),
  limit: z.int().positive().exactOptional(),
  database: optional.text,
};

export const rows = {
  queries: row({
    scope: "all",
    input: { ...selection, sort: z.enum(queryOrders).exactOptional() },
    requires: [],
    run: async (home, input) => (await import("../insight/queries.ts")).queries(home, input),
  }),
  tenants: row({
    scope: "all",
    input: { ...selection, hideKeys: optional.flag },
    requires: [],
    run: async (home, input) => (await import("../insight/queries.ts")).tenants(home, input),
  }),
};
