/**
 * How closely the gateway follows a tenant. A leader reports its own end, so its sidecar is enough while requests get
 * answers. A leader that falls silent leaves requests unanswered: then all sidecars are watched. Pure.
 */

/** Counted in sweeps, not in time: a stall of the gateway must not make all tenants look stuck. */
const stuckSweeps = 3;
/** A tenant at rest is swept only this seldom. */
const restingSweeps = 8;
/** All sidecars stay watched for so many sweeps: after the first login, and after any later need. */
const wideSweeps = { first: 2, later: 240 };

export class WatchLevel {
  #sweeps = 0;
  #busyFor = 0;
  #wideUntil = wideSweeps.first;
  #hadLeader = false;

  /** `isBusy`: a client has a server connection, or waits for one. */
  swept(isBusy: boolean, hasLeader: boolean): void {
    this.#sweeps++;
    this.#busyFor = isBusy ? this.#busyFor + 1 : 0;
    this.#hadLeader ||= hasLeader && !isBusy;
    if (this.#busyFor >= stuckSweeps) {
      this.needsAll();
    }
  }

  needsAll(): void {
    this.#wideUntil = this.#sweeps + (this.#hadLeader ? wideSweeps.later : wideSweeps.first);
  }

  get watchesAll(): boolean {
    return this.#sweeps < this.#wideUntil;
  }

  get sweepsAtRest(): boolean {
    return this.#sweeps % restingSweeps === 1;
  }
}
