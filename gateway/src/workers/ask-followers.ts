/**
 * The operator needs the console most when no leader answers. Then a follower is asked who may log in. A leader that
 * has died may still count as the leader, so its silence is enough.
 */

import type { Shared } from "../cluster/shared.ts";
import type { Refusal } from "../entry/access-rules.ts";

export type Told<Found> = (found: Found | undefined, error: Refusal | undefined) => void;

/** Then the next follower is asked. */
const answerMs = 1_000;

/** Calls `done` with the first answer. The leader's comes after `pool.waitMs`, if only as an error. */
export function askLeaderOrFollowers<Found>(
  shared: Shared,
  ask: (follower: string | undefined, told: Told<Found>) => void,
  done: Told<Found>,
): void {
  const { leaders } = shared.options;
  const untilMs = shared.nowMs() + shared.config.limits.loginTimeoutMs;
  let answered = false;
  const answer: Told<Found> = (found, error) => {
    if (!answered) {
      answered = true;
      done(found, error);
    }
  };
  const askFollower = (round: number): void => {
    if (answered || shared.draining || shared.nowMs() > untilMs) {
      return;
    }
    const { followers } = leaders.view;
    const follower = followers[round % followers.length];
    if (follower !== undefined) {
      ask(follower.node, (found, error) => {
        // A refusal by a rule is an answer. A follower's failure is none.
        if (error === undefined || error.code === "28000") {
          answer(found, error);
        }
      });
    }
    shared.later(answerMs, () => askFollower(round + 1));
  };
  ask(undefined, answer);
  if (!answered) {
    shared.later(leaders.view.leader === undefined ? 0 : answerMs, () => askFollower(0));
  }
}
