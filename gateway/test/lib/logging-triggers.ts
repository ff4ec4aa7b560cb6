/** Triggers that write what they see into the table `log (id serial, what text)`. */

let triggers = 0;

/** They fire in the order in which they are made, and after those of foreign keys. */
export const trigger = (when: string, body: string): string =>
  `create function t${++triggers + 100}() returns trigger language plpgsql as $$ begin ${body}; return coalesce(new, old); end $$;
   create trigger t${triggers + 100} ${when} execute function t${triggers + 100}()`;

export const dropLastTriggers = (count: number): string =>
  `drop function ${Array.from({ length: count }, (_, back) => `t${triggers + 100 - back}`)} cascade`;

export const note = (what: string): string =>
  `insert into log (what) values (concat_ws(' ', tg_when, tg_table_name, pg_trigger_depth(), ${what}))`;

export const logged = "select what from log order by id";
