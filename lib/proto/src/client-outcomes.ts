/** How the statements and logins of a gateway's clients have ended during some time. It has no text of a statement. */
import { z } from "zod";

/** `other` is a read, or a statement whose text isn't known. BEGIN, ROLLBACK and SET count only if they fail. */
export const attemptKinds = ["other", "write", "commit", "login"] as const;
export type AttemptKind = (typeof attemptKinds)[number];

const failureSchema = z.object({
  /** One of `attemptKinds`. A later release may have more. */
  kind: z.string(),
  /** The SQLSTATE that the client got. */
  code: z.string(),
  count: z.number(),
  /** Only of an error that the gateway itself has made. PostgreSQL's messages can contain the values of rows. */
  message: z.string().optional(),
  /** The role and the address of one of these logins. */
  client: z.string().optional(),
});

export const outcomesSchema = z.object({
  /** By the kind of attempt. */
  succeeded: z.record(z.string(), z.number()),
  failed: z.array(failureSchema),
});

export type ClientFailure = z.infer<typeof failureSchema>;
export type ClientOutcomes = z.infer<typeof outcomesSchema>;

/** No real load has more pairs of a kind and a SQLSTATE in a few seconds. */
export const maxFailureEntries = 100;

/** The most frequent failure comes first. */
export function addOutcomes(all: readonly ClientOutcomes[]): ClientOutcomes {
  const succeeded: Record<string, number> = {};
  for (const [kind, count] of all.flatMap((each) => Object.entries(each.succeeded))) {
    succeeded[kind] = (succeeded[kind] ?? 0) + count;
  }
  const sums = new Map<string, ClientFailure>();
  for (const failure of all.flatMap(({ failed }) => failed)) {
    const key = `${failure.kind} ${failure.code}`;
    sums.set(key, { ...failure, count: failure.count + (sums.get(key)?.count ?? 0) });
  }
  const failed = [...sums.values()].sort((one, other) => other.count - one.count);
  return { succeeded, failed: failed.slice(0, maxFailureEntries) };
}
