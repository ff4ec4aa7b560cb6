"""psycopg 3 on the tables of drivers.ts."""
import sys
from decimal import Decimal

import psycopg

db = psycopg.connect(sys.argv[1], autocommit=True)
insert = "insert into items values (%s, %s, %s, %s, %s)"


def items(id):
    return [(tenant, id, f"é\t\"{tenant}\\", ["a b", None], Decimal(tenant) / 4) for tenant in range(1, 41)]


def step(work):
    try:
        seen = work()
    except psycopg.DatabaseError as error:
        if not work.__name__.startswith("failing"):
            raise
        seen = error.sqlstate
    print(f"{work.__name__.replace('_', ' ')}\t{seen!r}")


@step
def executemany():
    cursor = db.cursor()
    cursor.executemany(insert, items(1))
    return cursor.rowcount


@step
def executemany_with_drawn_keys():
    cursor = db.cursor(binary=True)
    cursor.executemany("insert into people (name) values (%s) returning id", [(str(n),) for n in range(20)], returning=True)
    return [each.fetchall() for each in cursor.results()]


@step
def failing_executemany():
    db.cursor().executemany(insert, items(2) + [(7, 1, "twice", None, 1)] + items(3))


@step
def pipeline_of_reads_and_writes():
    with db.pipeline():
        cursors = []
        for tenant in range(1, 13):
            db.execute("update items set price = price + %s where tenant = %s", [1, tenant])
            cursors.append(db.execute("select * from items where tenant = %s", [tenant], binary=tenant % 2 == 0))
        return [cursor.fetchall() for cursor in cursors]


@step
def pipeline_with_savepoints():
    with db.pipeline(), db.transaction():
        for row in items(4)[:12]:
            try:
                with db.transaction():
                    db.execute(insert, row)
                    db.execute("update items set price = price - 3 where tenant = %s and id = 1", [row[0]])
            except psycopg.errors.CheckViolation:
                pass


@step
def failing_pipeline_after_a_sync():
    with db.pipeline() as pipeline:
        db.cursor().executemany(insert, items(5))
        pipeline.sync()
        db.cursor().executemany(insert, items(6) + [(1, 7, "", None, -1)])


@step
def arrays_as_rows():
    sql = "insert into items (tenant, id, name) select t, 8, n from unnest(%s::int[], %s::text[]) u (t, n) returning tenant, name"
    return db.execute(sql, [list(range(1, 21)), list("abcdefghijklmnopqrst")]).fetchall()


@step
def update_of_a_list():
    return db.execute("update items set name = %s where tenant = any(%s) and id = 8", ["z", [1, 2, 3, 4, 5]]).rowcount


def copy(sql, rows, types=None):
    cursor = db.cursor()
    with cursor.copy(sql) as stream:
        if types:
            stream.set_types(types)
        for row in rows:
            stream.write_row(row)
    return cursor.rowcount


@step
def copy_of_text():
    return copy("copy items from stdin", items(9))


@step
def binary_copy():
    return copy("copy items from stdin (format binary)", items(10), ["int4", "int4", "text", "text[]", "numeric"])


@step
def failing_copy():
    return copy("copy items from stdin", items(11) + items(1)[-1:])


@step
def copy_without_serial_columns():
    return [
        copy("copy people (name) from stdin", [(f"p{n}",) for n in range(50)]),
        copy("copy visits (tenant, note) from stdin", [(n, None) for n in range(50)]),
        copy("copy kinds (name) from stdin", [("a",), ("",)]),
    ]


@step
def binary_copy_to_the_client():
    with db.cursor().copy("copy items (tenant, id) to stdout (format binary)") as stream:
        stream.set_types(["int4", "int4"])
        return sorted(stream.rows())


@step
def named_cursor():
    with db.transaction(), db.cursor("own") as cursor:
        cursor.execute("select id from items where tenant = %s order by id", [2])
        return [cursor.fetchmany(2), cursor.fetchall()]


@step
def stream():
    return list(db.cursor().stream("select id from items where tenant = %s order by id", [3]))
