/** quorate fleet tend: all that a fleet needs from time to time. It never decides that a host is dead. */
import { answerDone, say } from "../voice.ts";
import { Chores, titleOf } from "./chores.ts";
import { makeNodeAt, removeUnfinished } from "./clusters.ts";
import { moveNodes } from "./drain.ts";
import { alone, type Fleet, type FleetOption, keeperOf, openFleet } from "./fleet-file.ts";
import { configureHosts, giveBucket, prepare } from "./hosts.ts";
import { greetHosts, order } from "./orders.ts";
import { sparesLock, withRegister } from "./register.ts";
import { refill } from "./spares.ts";

/** A host that has lost its disk gets empty nodes. The orchestrators repair them like any node without data. */
async function replaceMissing(fleet: Fleet, chores: Chores): Promise<void> {
  const entries = await withRegister(fleet, (register) => register.all());
  const greetings = await greetHosts(fleet);
  for (const { cluster, seats, name } of [
    { ...keeperOf(fleet), name: "fleet" },
    ...entries.filter(({ stage }) => stage === "ready"),
  ]) {
    const lacks = (host: string) =>
      !fleet.draining.includes(host) && greetings.get(host)?.served.includes(cluster) === false;
    for (const seat of seats.filter(({ host }) => lacks(host))) {
      await chores.attempt(titleOf({ name, cluster }), () =>
        withRegister(fleet, async (register) => {
          const entry = await register.hold(cluster);
          if (entry?.stage === "ready" || seats === fleet.keeper) {
            await makeNodeAt(fleet, cluster, seat, { settings: entry?.recipe.settings ?? {} });
            say(`${seat.host} had lost its node of ${titleOf({ name, cluster })}, and has an empty one now`);
          }
        }),
      );
    }
  }
}

export function tend(options: FleetOption): Promise<void> {
  return alone(options, async ({ dir }) => {
    const chores = new Chores();
    const before = await prepare({ dir });
    const away = await configureHosts(before);
    for (const id of away.filter((each) => !before.draining.includes(each))) {
      chores.note(`${id} doesn't answer: start it, or run "quorate fleet remove ${id}"`);
    }
    await chores.attempt("backups", () => giveBucket(before, away));
    await moveNodes(before, away, chores);
    const fleet = openFleet(options);
    await replaceMissing(fleet, chores);
    await withRegister(fleet, async (register) => {
      await register.lock(sparesLock);
      for (const entry of (await register.all()).filter(({ stage }) => stage !== "ready")) {
        await chores.attempt(titleOf(entry), () => removeUnfinished(register, entry));
      }
      for (const stock of await register.stocks()) {
        await chores.attempt("spares", () => refill(register, stock));
      }
    });
    chores.finish();
    await Promise.allSettled(fleet.hosts.map(({ id }) => order(fleet, id, "tended", {})));
    say("Nothing is left to do.");
    answerDone();
  });
}
