/**
 * Synapse is a Matrix chat server in Twisted with hand-written SQL, which runs in REPEATABLE READ. Its tenants are rooms.
 * In the background it keeps statistics and a directory of users, purges rooms, and finishes its migrations.
 */
import assert from "node:assert";
import { createHmac } from "node:crypto";
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { freePort } from "@quorate/common";
import {
  type Api,
  type Application,
  apiAt,
  type Driver,
  pipInstall,
  Service,
  type Site,
  type Step,
  without,
} from "./application.ts";

type Room = { readonly id: string; readonly name: string };
type Sync = {
  readonly next_batch: string;
  readonly rooms?: { readonly join?: Record<string, { timeline: unknown; unread_notifications: unknown }> };
};

const secret = "only-for-this-trial";
const client = "/_matrix/client/v3";
const admin = "/_synapse/admin";
const varying = /^(age|.*_ts|.*_batch|start|end|event_id|room_id|redacts|redacted_by|replaces_state|rank)$/;

/** It has no federation, no key servers and no reports, so it contacts only its database. */
function configOf({ dir, url }: Site, port: number): object {
  const unlimited = { per_second: 1_000, burst_count: 1_000 };
  return {
    server_name: "localhost",
    listeners: [{ port, bind_addresses: ["127.0.0.1"], type: "http", resources: [{ names: ["client"] }] }],
    database: { name: "psycopg2", args: { dsn: `${url}&gssencmode=disable`, cp_min: 2, cp_max: 5 } },
    report_stats: false,
    trusted_key_servers: [],
    federation_domain_whitelist: [],
    send_federation: false,
    signing_key: `ed25519 trial ${"A".repeat(43)}`,
    media_store_path: path.join(dir, "media"),
    registration_shared_secret: secret,
    macaroon_secret_key: secret,
    bcrypt_rounds: 4,
    background_updates: { sleep_duration_ms: 50 },
    room_list_publication_rules: [{ action: "allow" }],
    rc_message: unlimited,
    rc_room_creation: unlimited,
    rc_joins: { local: unlimited },
  };
}

class Synapse implements Driver {
  readonly #site: Site;
  readonly #rooms: Room[] = [];
  #owner: Api | undefined;
  #port = 0;
  #service: Service | undefined;

  constructor(site: Site) {
    this.#site = site;
  }

  readonly #base = (): string => `http://127.0.0.1:${this.#port}`;

  async start(release: string): Promise<void> {
    this.#port = await freePort();
    const config = path.join(this.#site.dir, "homeserver.yaml");
    await writeFile(config, JSON.stringify(configOf(this.#site, this.#port)));
    this.#service = new Service(this.#site, "python3", ["-m", "synapse.app.homeserver", "-c", config], {
      PYTHONPATH: release,
    });
    await this.#service.waitUntilServing(`${this.#base()}/health`);
    await this.#service.waitForNoRows("the migrations in the background", "select from background_updates");
  }

  async #register(username: string): Promise<Api> {
    const api = apiAt(this.#base);
    const { nonce } = await api<{ nonce: string }>(`GET ${admin}/v1/register`);
    const mac = createHmac("sha1", secret)
      .update([nonce, username, secret, "admin"].join("\0"))
      .digest("hex");
    const account = { nonce, username, password: secret, admin: true, mac };
    const { access_token } = await api<{ access_token: string }>(`POST ${admin}/v1/register`, account);
    return apiAt(this.#base, { authorization: `Bearer ${access_token}` });
  }

  /** Returns the messages that remain. */
  async #purgeHistory(owner: Api, room: string): Promise<unknown> {
    const messages = () =>
      owner<{ chunk: { event_id: string }[] }>(`GET ${client}/rooms/${room}/messages?dir=b`);
    const order = { purge_up_to_event_id: (await messages()).chunk[0]?.event_id, delete_local_events: true };
    const { purge_id } = await owner<{ purge_id: string }>(`POST ${admin}/v1/purge_history/${room}`, order);
    const state = () => owner<{ status: string }>(`GET ${admin}/v1/purge_history_status/${purge_id}`);
    await this.#service?.waitFor("a purge", async () => (await state()).status !== "active");
    return [await state(), await messages()];
  }

  async play(round: number): Promise<Step[]> {
    const steps: Step[] = [];
    const tell = (name: string, answer: unknown) =>
      steps.push({ name, result: without(varying, answer ?? null) });
    this.#owner ??= await this.#register(`owner${round}`);
    const [owner, guest] = [this.#owner, await this.#register(`guest${round}`)];
    for (let at = 0; at < (round === 1 ? 8 : 2); at++) {
      const name = `room${round}x${at}`;
      const room = { name, room_alias_name: name, visibility: "public" };
      const { room_id } = await owner<{ room_id: string }>(`POST ${client}/createRoom`, room);
      this.#rooms.push({ id: room_id, name });
    }
    const rooms = this.#rooms.filter((_, at) => at === round % 6 || at >= this.#rooms.length - 2);
    for (const { name } of rooms) {
      await guest(`POST ${client}/join/%23${name}:localhost`, {});
    }
    const { next_batch } = await guest<Sync>(`GET ${client}/sync`);
    for (const { id, name } of rooms) {
      const room = `${client}/rooms/${id}`;
      const say = async (api: Api, word: string, more = {}) => {
        const content = { msgtype: "m.text", body: `${word} in ${name}`, ...more };
        return (await api<{ event_id: string }>(`PUT ${room}/send/m.room.message/${word}${round}`, content))
          .event_id;
      };
      const question = await say(owner, "apples");
      await say(guest, "pears", { "m.relates_to": { rel_type: "m.thread", event_id: question } });
      await owner(`PUT ${room}/redact/${await say(owner, "mistake")}/${round}`, {});
      await guest(`POST ${room}/receipt/m.read/${question}`, {});
      await say(owner, "plums");
      tell(`messages of ${name}`, await guest(`GET ${room}/messages?dir=b&limit=20`));
      tell(`members of ${name}`, await guest(`GET ${room}/joined_members`));
      tell(`threads of ${name}`, await guest(`GET /_matrix/client/v1/rooms/${id}/threads`));
    }
    // A task sums up unread messages every 30 s. If it has run just before a receipt, the count is too high until its next run.
    await this.#service?.waitForNoRows(
      "the counts of unread messages",
      `select from receipts_linearized where stream_id > (select stream_id from event_push_summary_last_receipt_stream_id)
       union all
       select from event_push_actions where stream_ordering > (select stream_ordering from event_push_summary_stream_ordering)`,
    );
    const news = (await guest<Sync>(`GET ${client}/sync?since=${next_batch}`)).rooms?.join;
    for (const { id, name } of rooms) {
      tell(`news of ${name}`, news?.[id]?.timeline);
      const unread = news?.[id]?.unread_notifications;
      assert(unread !== undefined, `the sync has the unread messages of ${name}`);
      tell(`unread messages of ${name}`, unread);
    }
    const search = { search_categories: { room_events: { search_term: "pears", order_by: "recent" } } };
    tell("a search in all rooms", await owner(`POST ${client}/search`, search));
    tell("an alias is unique", await owner(`POST ${client}/createRoom`, { room_alias_name: "room1x0" }, 400));
    const lists = {
      all: { ranges: [[0, 9]], required_state: [["m.room.member", "$LAZY"]], timeline_limit: 2 },
    };
    const sliding = await guest<{ rooms: Record<string, { timeline: unknown }> }>(
      "POST /_matrix/client/unstable/org.matrix.simplified_msc3575/sync",
      { lists },
    );
    tell(
      "a sliding sync",
      rooms.map(({ id }) => sliding.rooms[id]?.timeline),
    );
    await guest(`POST ${client}/rooms/${rooms[0]?.id}/leave`, {});
    await guest(`POST ${client}/logout`, {});
    tell("a room without its history", await this.#purgeHistory(owner, rooms[1]?.id ?? ""));

    const waitForStatistics = () =>
      this.#service?.waitForNoRows(
        "the statistics of rooms",
        `select from current_state_delta_stream where stream_id > (select least(s.stream_id, d.stream_id)
           from stats_incremental_position s, user_directory_stream_pos d)`,
      );
    await waitForStatistics();
    const purged = await owner<{ kicked_users: string[] }>(
      `DELETE ${admin}/v1/rooms/${this.#rooms.pop()?.id}`,
      {},
    );
    tell("a room is purged", purged.kicked_users.sort());
    await waitForStatistics();
    tell("the list of rooms", await owner(`GET ${admin}/v1/rooms?order_by=name`));
    const listed = await owner<{ chunk: Room[] }>(`GET ${client}/publicRooms`);
    tell(
      "public rooms",
      listed.chunk.sort((a, b) => a.name.localeCompare(b.name)),
    );
    tell(
      "the directory of users",
      await owner(`POST ${client}/user_directory/search`, { search_term: "owner" }),
    );
    return steps;
  }

  async stop(): Promise<void> {
    await this.#service?.stop();
  }
}

export const synapse: Application = {
  name: "synapse",
  versions: { earlier: "1.140.0", later: "1.163.2" },
  isImported: false,
  migrations: { count: "select count(*) from applied_schema_deltas", atLeast: 10 },
  plan: { options: ["--tenant-table", "rooms"], tenants: "rooms", tables: { events: { key: "room_id" } } },
  spreadTables: ["events"],
  // A violated constraint tells it that a lock is taken.
  races: /violates .* constraint "worker_read_write_locks/,
  install: (version, dir) =>
    pipInstall(dir, `matrix-synapse==${version}`, "psycopg2-binary", "prometheus-client<0.24"),
  driverAt: (site) => new Synapse(site),
};
