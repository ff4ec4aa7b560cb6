// needs: nothing
/** How long a throttle lets its senders rest. */
import t from "tap";
import { Throttle } from "../src/stream/throttle.ts";

const throttle = new Throttle();
t.equal(throttle.restMs(1e9, 1_000), 0, "without a limit");
throttle.limit(1_000);
t.equal(throttle.restMs(600, 1_000), 500);
t.equal(throttle.restMs(600, 1_000), 1_100, "two senders share it");
t.equal(throttle.restMs(600, 60_000), 500, "idle time isn't saved up");
throttle.limit(undefined);
t.equal(throttle.restMs(600, 60_000), 0);
