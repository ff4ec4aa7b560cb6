/** Who is asking? However many ask, the nodes are asked for the key and for revocations only every few seconds. */
import { generationOf, type Revocation } from "@quorate/config/cluster-record.ts";
import { type Login, loginOf } from "@quorate/control/access/web-token.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { recent } from "./recent.ts";

export type Guard = (authorization: string | undefined, to: "read" | "change") => Promise<Login>;

const recheckMs = 5_000;

const refused = (why: string): Error =>
  cliErrors.error("web_login", `${why}: make a new one with "quorate web login NAME"`);

export function makeGuard(
  askKey: () => Promise<string>,
  askRevocations: () => Promise<readonly Revocation[]>,
): Guard {
  let key: string | undefined;
  let known: readonly Revocation[] | undefined;
  const recentKey = recent(askKey);
  // A node that lags behind must not bring a login back.
  const learn = recent(async () => {
    const all = [...(await askRevocations()), ...(known ?? [])];
    known = [...new Set(all.map(({ name }) => name))].map((name) => ({
      name,
      generation: generationOf(name, all),
    }));
    return known;
  });
  return async (authorization, to) => {
    if (authorization?.startsWith("Bearer ") !== true) {
      throw refused("this needs a login");
    }
    key ??= await recentKey(recheckMs).catch(() => {
      throw cliErrors.error(
        "web_unavailable",
        'no node answers, so logins can\'t be checked: see "quorate status"',
      );
    });
    // The key changes with the authority.
    const renewed = recentKey(recheckMs).then(
      (fresh) => {
        key = fresh;
      },
      () => undefined,
    );
    const token = authorization.slice("Bearer ".length);
    const login = loginOf(token, key) ?? (await renewed.then(() => loginOf(token, key ?? "")));
    if (login === undefined) {
      throw refused("this is no login of this cluster");
    }
    if (login.expiresAtMs <= Date.now()) {
      throw refused("this login has expired");
    }
    const isRevoked = (by: readonly Revocation[] = []): boolean =>
      login.generation < generationOf(login.name, by);
    // That no node answers is worth seeing.
    const ask = () =>
      to === "change" && login.role === "operate"
        ? learn(0)
        : learn(recheckMs).catch((error: unknown) => known ?? Promise.reject(error));
    if (isRevoked(known) || isRevoked(await ask())) {
      throw refused("this login was revoked");
    }
    return login;
  };
}
