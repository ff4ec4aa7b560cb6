/** How long a leader that can't be reached is left alone. */
import t from "tap";
import { detect, initialDetector, type NodeView, type Observation, term } from "../src/index.ts";
import { brief, broken, crashed, decide, leads, now, observation, options } from "./observations.ts";

t.test("a leader cut from its followers: the patience counts from the last that they heard", (t) => {
  const quiet = (lastMessageAgeMs: number): Partial<NodeView> => ({
    receiver: { state: "streaming", timeline: term(7), lastMessageAgeMs },
  });
  const cut = (ageMs: number) =>
    observation({ n1: { view: leads }, n2: { view: quiet(ageMs) }, n3: { view: quiet(ageMs + 500) } });
  t.equal(brief(decide(cut(options.silentMs + 10)))[0], "leader_without_quorum changeLeader");
  t.equal(brief(decide(cut(options.silentMs - 100)))[0], "leader_well nothing", "one of them still hears it");
  t.end();
});

t.test("guesses get more patience when the leader has changed often; reports don't", (t) => {
  const led = (byTerm: number, more: Partial<NodeView> = {}): Observation => {
    const of = { term: term(byTerm), promisedTerm: term(byTerm) };
    const receiver = { state: "streaming" as const, timeline: term(byTerm), lastMessageAgeMs: 10 };
    const cases = {
      n1: { view: { ...leads, ...of, ...more } },
      n2: { view: { ...of, receiver } },
      n3: { view: { ...of, receiver } },
    };
    return observation(cases);
  };
  let { state } = detect(initialDetector, led(7), options);
  for (const next of [8, 9, 10, 11]) {
    ({ state } = detect(state, led(next), options));
  }
  const isolated = (ms: number): Observation => {
    const of = { term: term(11), promisedTerm: term(11) };
    const seen = observation({
      n1: { view: { ...leads, ...of }, link: "silent" },
      n2: { view: { ...of, ...broken } },
      n3: { view: { ...of, ...broken } },
    });
    return { ...seen, nowMs: now + ms };
  };
  const patience = 4 * options.silentMs;
  const early = detect(state, isolated(0), options);
  t.match(brief(detect(early.state, isolated(patience - 100), options).decisions)[0], /leader_silent wait/);
  t.match(brief(detect(early.state, isolated(patience), options).decisions)[0], /leader_silent change/);
  const { decisions } = detect(state, led(11, { ...crashed, term: term(11) }), options);
  t.match(brief(decisions)[0], /leader_postgres_down change/, "what is reported is acted on at once");
  t.end();
});
