/** The contents of state/removed.json. While a node has that file, its Postgres doesn't start. */
import { z } from "zod";

export const removalSchema = z.object({
  reason: z.string(),
  /** Set if the archive is the only evidence. A node of that term which accepts this one proves the archive wrong. */
  term: z.int().optional(),
  /** Set by `quorate leave`: the machine and the directory of the stock server. */
  leftFor: z.string().optional(),
});
export type Removal = z.infer<typeof removalSchema>;

export const removalByLeaving = (leftFor: string): Removal => ({
  reason: `Stock PostgreSQL has taken over in ${leftFor}`,
  leftFor,
});
