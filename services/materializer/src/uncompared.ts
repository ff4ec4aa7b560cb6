/** What only --uncompared lets pass. One refusal names one thing, and the flag accepts all, so the switch tells of each. */
import { messageOf } from "@quorate/common";
import { materializerErrors } from "./error-codes.ts";

/** Sentences without their ends. `advice` is for a refusal, and `effect` for a switch that goes on. */
export type Loss = { readonly what: string; readonly advice: string; readonly effect: string };

export type Accepting = {
  /** Only with --uncompared. The note goes to the user. */
  readonly accept?: ((note: string) => void) | undefined;
};

export const refusalOf = ({ what, advice }: Loss): string => `${what}. ${advice}`;

export const noteOf = ({ what, effect }: Omit<Loss, "advice">): string =>
  `--uncompared accepts that ${what}. ${effect}.`;

export function refuseOrAccept({ accept }: Accepting, loss: Loss | undefined): void {
  if (loss === undefined) {
    return;
  }
  if (accept === undefined) {
    throw materializerErrors.error("sides_disagree", refusalOf(loss));
  }
  accept(noteOf(loss));
}

/** The flag is also the way past a check that fails. `subject`: what `look` reads. */
export async function checkLoss(
  options: Accepting,
  subject: string,
  look: () => Promise<Loss | undefined>,
): Promise<void> {
  const loss = await look().catch((error: unknown) => {
    if (options.accept === undefined) {
      throw error;
    }
    const what = `${subject} can't be checked: ${messageOf(error)}`;
    return void options.accept(noteOf({ what, effect: "Compare them yourself" }));
  });
  refuseOrAccept(options, loss);
}
