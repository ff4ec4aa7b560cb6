/** The questions about the inside of the database (docs/api.md). Each answer is the result of the command of that name. */
import type { History } from "@quorate/control/insight/history-types.ts";
import type {
  DoctorResult,
  IndexesResult,
  LocksResult,
  SessionsResult,
  TablesResult,
  VacuumResult,
} from "@quorate/control/insight/live-types.ts";
import type { QueriesResult, TenantsResult } from "@quorate/control/insight/queries-types.ts";

export type Results = {
  readonly doctor: DoctorResult;
  readonly history: History;
  readonly locks: LocksResult;
  readonly sessions: SessionsResult;
  readonly queries: QueriesResult;
  readonly tenants: TenantsResult;
  readonly tables: TablesResult;
  readonly indexes: IndexesResult;
  readonly vacuum: VacuumResult;
};

export type Question = keyof Results;
export type Answer<Of extends Question> = Results[Of] & { readonly answeredAt: string };
export type Signal = "cancel" | "end";

/** The server gives everybody the same answer for so long, and so the page asks no more often. */
export const freshMs: Readonly<Record<Question, number>> = {
  doctor: 15_000,
  history: 15_000,
  locks: 3_000,
  sessions: 5_000,
  queries: 5_000,
  tenants: 5_000,
  tables: 60_000,
  indexes: 60_000,
  vacuum: 10_000,
};

/** The values of the parameter `last` of queries and tenants. They are few, so that viewers share answers. */
export const periodsMs = { "1min": 60_000, "5min": 300_000, "15min": 900_000, "1h": 3_600_000 } as const;
