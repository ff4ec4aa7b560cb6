/** Operations that show what is true inside the database now, and that cancel or end a session. */
import { targetPattern } from "@quorate/proto/session-target.ts";
import { z } from "zod";
import { indexOrders, sessionStates, tableOrders } from "../insight/live-types.ts";
import { optional, row } from "./row.ts";

const { flag, text, count } = optional;
const relations = () => import("../insight/relations.ts");

/** `hideLiterals` is for a viewer's login. It leaves out the names of prepared transactions and the keys of tenants. */
const forViewers = { hideLiterals: flag };

/** An empty filter is more likely an unset variable of a script than a wish to end all sessions without a name. */
const filter = z.string().min(1, "a filter can't be empty").exactOptional();

const signalRow = (action: "cancel" | "end") =>
  row({
    scope: "either",
    input: {
      id: z.string().regex(targetPattern, 'this is no id of a session: "quorate sessions" shows them'),
      by: text,
    },
    requires: [],
    run: async (cluster, input) =>
      (await import("../insight/signal.ts")).signalSession(cluster, action, input),
  });

export const rows = {
  sessions: row({
    scope: "either",
    input: {
      state: z.enum(sessionStates).exactOptional(),
      user: text,
      database: text,
      application: text,
      address: text,
      internal: flag,
      limit: count,
      ...forViewers,
    },
    requires: [],
    run: async (cluster, input, { shard }) =>
      (await import("../insight/sessions.ts")).sessions(cluster, { ...input, shard }),
  }),
  locks: row({
    scope: "either",
    input: forViewers,
    requires: [],
    run: async (cluster, input, { shard }) =>
      (await import("../insight/locks.ts")).locks(cluster, { ...input, shard }),
  }),
  "session cancel": signalRow("cancel"),
  "session end": signalRow("end"),
  "session end-all": row({
    scope: "either",
    input: {
      state: z.enum(sessionStates).exclude(["prepared"]).exactOptional(),
      user: filter,
      database: filter,
      application: filter,
      address: filter,
      idleFor: filter,
      yes: flag,
    },
    requires: [],
    run: async (cluster, input, { shard }) =>
      (await import("../insight/end-all.ts")).endAll(cluster, { ...input, shard }),
  }),
  tables: row({
    scope: "either",
    input: { database: text, sort: z.enum(tableOrders).exactOptional(), limit: count },
    requires: [],
    run: async (cluster, input, { shard }) => (await relations()).tables(cluster, { ...input, shard }),
  }),
  indexes: row({
    scope: "either",
    input: { database: text, sort: z.enum(indexOrders).exactOptional(), unused: flag, limit: count },
    requires: [],
    run: async (cluster, input, { shard }) => (await relations()).indexes(cluster, { ...input, shard }),
  }),
  vacuum: row({
    scope: "either",
    input: forViewers,
    requires: [],
    run: async (cluster, input, { shard }) =>
      (await import("../insight/vacuum.ts")).vacuum(cluster, { ...input, shard }),
  }),
  doctor: row({
    scope: "either",
    input: forViewers,
    requires: [],
    run: async (cluster, input) => (await import("../insight/doctor.ts")).doctor(cluster, input),
  }),
};
